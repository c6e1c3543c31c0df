"""A web application as one writes it first: no type is frozen or exported. `test_first_shop.py` runs it."""

from __future__ import annotations

import os
from dataclasses import dataclass, field
from decimal import Decimal

from fastapi import FastAPI, HTTPException, Request
from pydantic import BaseModel

import quorate

LIMIT = Decimal(10)


class Drink(BaseModel):
    name: str
    price: Decimal


@dataclass
class Bill:
    drinks: list[Drink] = field(default_factory=list)


class OverLimit(Exception):
    def __init__(self, total: Decimal):
        super().__init__(f"{total} is over the limit")
        self.excess = total - LIMIT


class Tab(quorate.Durable[Bill], name="tab"):
    @quorate.raises(OverLimit)
    def order(self, drink: Drink) -> Bill:
        self.state.drinks.append(drink)
        if (total := sum(one.price for one in self.state.drinks)) > LIMIT:
            raise OverLimit(total)
        return self.state


app = FastAPI(lifespan=quorate.asgi.lifespan(exports=[Tab], store=os.environ.get("QUORATE_STORE", "memory")))


@app.post("/tabs/{guest}")
async def order(request: Request, guest: str, drink: Drink) -> Bill:
    tab = request.state.node.entity(Tab, guest).within(60).once(drink.name)
    try:
        return await tab.call(Tab.order, drink)
    except OverLimit as error:
        raise HTTPException(409, str(error.excess)) from None
