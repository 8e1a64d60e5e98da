"""What the Python suites share: finding the server's binary, running it, ending it."""

from .ports import dev_cluster_port, free_port
from .server import Server, TimeSkippingServer, binary
from .waiting import eventually, succeeds, until

__all__ = ["Server", "TimeSkippingServer", "binary", "dev_cluster_port", "eventually", "free_port", "succeeds", "until"]
