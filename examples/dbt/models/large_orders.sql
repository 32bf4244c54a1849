select id, amount from {{ ref('ledger') }} where amount >= 50
