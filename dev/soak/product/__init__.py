"""The random soak of the whole product. ../README.md describes it."""
