{{ config(materialized='incremental') }}

-- Appends the orders that are missing. Two runs at once both find the same ones missing.
select id, amount from {{ ref('orders') }}
where (select true from pg_sleep({{ var('ledger_seconds', 0) }}))
{% if is_incremental() %}
  and id not in (select id from {{ this }})
{% endif %}
