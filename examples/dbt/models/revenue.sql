{{ config(materialized='table') }}

select sum(amount) as total from {{ ref('ledger') }}
where (select true from pg_sleep({{ var('revenue_seconds', 0) }}))
