"""The error that the command reports without a traceback."""


class FigureError(Exception):
    """Its message says what is wrong, and what to do."""
