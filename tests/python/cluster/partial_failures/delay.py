"""`delay.py DEVICE SECONDS` makes a TUN device that gives each packet back after that time. It ends when its input is closed."""

import fcntl
import os
import select
import struct
import sys
import time
from collections import deque

TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000


def main(name: str, delay_s: float) -> None:
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TUN | IFF_NO_PI))
    print("ready", flush=True)
    packets: deque[tuple[float, bytes]] = deque()
    while True:
        readable, _, _ = select.select([device, sys.stdin], [], [], max(0, packets[0][0] - time.monotonic()) if packets else None)
        if sys.stdin in readable:
            return
        if readable:
            packets.append((time.monotonic() + delay_s, os.read(device, 1 << 16)))
        while packets and packets[0][0] <= time.monotonic():
            os.write(device, packets.popleft()[1])


if __name__ == "__main__":
    main(sys.argv[1], float(sys.argv[2]))
