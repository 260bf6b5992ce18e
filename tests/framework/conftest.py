import pytest_twisted

from tests.framework.custom_links import Links


@pytest_twisted.async_yield_fixture
async def links():
    opened = Links()
    yield opened
    await opened.close()
