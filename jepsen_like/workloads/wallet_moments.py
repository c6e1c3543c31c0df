"""The moments of `wallets.py` and `turnstiles.py` at which `bank.py` aims faults. They can be imported without pydantic."""

DEBITED = "bank: a payment is about to be committed"
CREDITED = "bank: a credit is about to be committed"
CLEARED = "bank: a credit is committed, and its method still runs"
CLOSING = "bank: a wallet retires"
RUSHED = "bank: a call of a rush has its reply"
