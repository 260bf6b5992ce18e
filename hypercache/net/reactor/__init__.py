"""Event loop: an epoll layer over the Twisted reactor, periodic tasks and idle detection."""
