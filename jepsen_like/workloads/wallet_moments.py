"""The moments of `wallets.py` at which `bank.py` aims faults. Unlike the wallets, they can be imported without pydantic."""

DEBITED = "bank: a payment is about to be committed"
CREDITED = "bank: a credit is about to be committed"
CLOSING = "bank: a wallet retires"
