"""What tells two calls apart: the values of their arguments, the signatures of wrappers, and the origins of functions."""
