"""A product catalog that caches its database queries in HyperCache. Run it with ``uvicorn shop:app``."""

import os
import sqlite3
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from typing import Annotated, Any

from fastapi import FastAPI, HTTPException, Query
from fastapi.concurrency import run_in_threadpool
from hypercache_caching import Statistics, cached, cached_batch, invalidate_tags
from pydantic import BaseModel

DATABASE = os.environ.get("SHOP_DATABASE", "shop.sqlite")


class Product(BaseModel):
    """A product, with its price in cents."""

    name: str
    category: str
    price: int


def query(statement: str, *parameters: object) -> list[Any]:
    """Run a statement in its own transaction, and return its rows."""
    with closing(sqlite3.connect(DATABASE)) as connection, connection:
        connection.row_factory = sqlite3.Row
        return connection.execute(statement, parameters).fetchall()


# Each product has its own key. The function gets only the ids that are not cached, and unknown ids are cached as absent.
@cached_batch(ttl=300, jitter=0.1, tags=["product:{ids}"])
def products(ids: list[int]) -> dict[int, Product]:
    """Return the products that exist."""
    rows = query(f"SELECT * FROM products WHERE id IN ({','.join('?' * len(ids))})", *ids)  # noqa: S608 - placeholders only
    return {row["id"]: Product(**row) for row in rows}


# Each process keeps 100 results in memory. After a minute, callers get the old result while a task refreshes it.
# If the database fails, they get it for another hour.
@cached(ttl=60, stale=300, background=True, stale_if_error=3600, local=100, tags=["prices"])
async def cheapest(category: str) -> list[str]:
    """Return the names of the ten cheapest products."""
    rows = await run_in_threadpool(query, "SELECT name FROM products WHERE category = ? ORDER BY price LIMIT 10", category)
    return [row["name"] for row in rows]


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    """Create the table."""
    query("CREATE TABLE IF NOT EXISTS products (id INTEGER PRIMARY KEY, name TEXT, category TEXT, price INTEGER)")
    yield


app = FastAPI(lifespan=lifespan)


@app.put("/products/{product_id}")
def put_product(product_id: int, product: Product) -> Product:
    """Store a product. The database changes first: a query that started earlier can then no longer fill the cache."""
    query("REPLACE INTO products VALUES (?, ?, ?, ?)", product_id, product.name, product.category, product.price)
    invalidate_tags(f"product:{product_id}", "prices")
    return product


@app.get("/products/{product_id}")
def get_product(product_id: int) -> Product:
    """Return one product."""
    if (product := products([product_id]).get(product_id)) is None:
        raise HTTPException(404, "no such product")
    return product


@app.get("/products")
def get_products(ids: Annotated[list[int], Query(alias="id", max_length=100)]) -> dict[int, Product]:
    """Return several products, as in ``/products?id=1&id=2``."""
    return products(ids)


@app.get("/categories/{category}/cheapest")
async def get_cheapest(category: str) -> list[str]:
    """Return the cheapest products of a category."""
    return await cheapest(category)


@app.get("/cache")
def get_cache_statistics() -> dict[str, Statistics]:
    """Return the hits and misses of this process."""
    return {"products": products.cache_stats(), "cheapest": cheapest.cache_stats()}
