"""Pure numerical code, without I/O, clock, logging or asyncio."""
