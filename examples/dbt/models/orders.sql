{{ config(materialized='table') }}

select id, id * 10 as amount from generate_series(1, {{ var('orders', 10) }}) as id
