#!/usr/bin/env python3
"""Measures what reaches the devices under Tidemark, for the table in docs/operate/capacity.md.

Each node gets an ext4 of its own on a loop device, whose counters are read. It needs Linux and root.

Set-ups:  file     a sparse raw file for each guest, without Tidemark
          node     one node
          gateway  one node, and a gateway between it and the guests
          mirror   a primary, a replica, and a replica that retains
          cluster  three nodes and a gateway
Loads:    idle     the guests are connected, and write nothing
          light    each writes 4 KiB to a random place of its disk and flushes, 0.2 to 2 times a second
          stream   one fills its disk in order, at 16 MiB/s, and flushes after each 16 MiB
"""

import argparse
import contextlib
import os
import random
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor

GUESTS, BLOCK, MIB, DISK = 12, 4096, 1 << 20, 1 << 30
WRITEBACK = 30  # seconds after which Linux writes a dirty page by default; enforced, because machines differ
cleanup = contextlib.ExitStack()


def run(*command):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


def free_address():
    with socket.create_server(("127.0.0.1", 0)) as s:
        return "%s:%d" % s.getsockname()


class Node:
    def __init__(self, name):
        self.name, self.folder = name, os.path.abspath(name)
        run("truncate", "-s", "16G", name + ".img")
        self.device = run("losetup", "--find", "--show", name + ".img")
        cleanup.callback(run, "losetup", "--detach", self.device)
        run("mkfs.ext4", "-q", "-E", "lazy_itable_init=0,lazy_journal_init=0", self.device)
        os.mkdir(name)
        run("mount", self.device, name)
        cleanup.callback(run, "umount", self.folder)

    def start(self, *command):
        flags = "--data", self.folder + "/data", "--http", free_address(), "--nbd", f"unix:{self.folder}.sock"
        self.process = cleanup.enter_context(subprocess.Popen(
            [args.tidemark, *command, *flags], stdout=subprocess.PIPE, stderr=open(self.name + ".log", "w")))
        cleanup.callback(self.process.kill)
        return self

    def serve(self, site, *flags):
        self.nats = free_address()
        return self.start("serve", "--site", site, "--node", self.name, "--listen", free_address(),
                          "--nats-listen", self.nats, *flags)

    def await_ready(self):
        if not self.process.stdout.readline():
            sys.exit(run("cat", self.name + ".log"))

    def ask(self, *command):
        return run(args.tidemark, "--nats-url", "nats://" + self.nats, "--timeout", "2m", *command)

    def counters(self):
        """Returns the bytes written and the flushes, with all that was dirty."""
        run("sync", "--file-system", self.folder)
        with open(f"/sys/block/{os.path.basename(self.device)}/stat") as stat:
            fields = stat.read().split()
        return int(fields[6]) * 512, int(fields[15])


class File:
    def __init__(self, node, guest):
        self.fd = os.open(f"{node.folder}/{guest}", os.O_CREAT | os.O_WRONLY)
        cleanup.callback(os.close, self.fd)
        os.ftruncate(self.fd, DISK)

    def write(self, offset, data):
        os.pwrite(self.fd, data, offset)

    def flush(self):
        os.fdatasync(self.fd)


class Export:
    """As much of an NBD client as the loads need."""

    def __init__(self, node, guest):
        self.socket, name = socket.socket(socket.AF_UNIX), f"{guest}/disk0".encode()
        self.socket.connect(node.folder + ".sock")
        self.socket.recv(18, socket.MSG_WAITALL)
        self.socket.sendall(struct.pack(">I8sII", 3, b"IHAVEOPT", 1, len(name)) + name)
        if len(self.socket.recv(10, socket.MSG_WAITALL)) < 10:
            sys.exit(f"{node.name} does not serve {guest}")

    def request(self, kind, offset=0, data=b""):
        self.socket.sendall(struct.pack(">IHHQQI", 0x25609513, 0, kind, 0, offset, len(data)) + data)
        _, error, _ = struct.unpack(">IIQ", self.socket.recv(16, socket.MSG_WAITALL))
        if error:
            raise OSError(error, os.strerror(error))

    def write(self, offset, data):
        self.request(1, offset, data)

    def flush(self):
        self.request(3)


def set_up():
    """Returns the nodes, and the guests' disks."""
    if args.setup == "file":
        node = Node("file")
        return [node], [File(node, i) for i in range(GUESTS)]
    if args.setup == "cluster":
        run(args.tidemark, "access", "key", "secret")
        routes = [free_address() for _ in range(3)]
        flags = "--cluster-join", ",".join(routes), "--cluster-secret-file", "secret", "--cluster-listen"
        nodes = [Node(f"n{i + 1}").serve("east", *flags, route) for i, route in enumerate(routes)]
    else:
        names = ["primary", "replica", "retains"] if args.setup == "mirror" else ["node"]
        nodes = [Node(name).serve(name) for name in names]
    for node in nodes:
        node.await_ready()
    first, guests = nodes[0], [f"vms/g{i}" for i in range(GUESTS)]
    first.ask("pool", "create", "vms")
    for guest in guests:
        first.ask("image", "create", guest + "/disk0", "--size", str(DISK))
    if args.setup == "mirror":
        for node in nodes[1:]:
            first.ask("mirror", "peer", "create-token", "vms", "--out", node.name + ".token")
            node.ask("mirror", "peer", "import-token", "vms", "--token-file", node.name + ".token")
            for guest in guests:
                node.ask("mirror", "add", guest)
        nodes[2].ask("mirror", "set", "vms/...", "--retain", "7d")
    if args.snapshots:
        first.ask("history", "set", "vms/...", "--keep", "1d")
        first.ask("schedule", "create", "vms/...", "often", "--every", args.snapshots, "--keep-last", "2")
    if args.setup in ("gateway", "cluster"):  # only a directory's owner takes writes
        first.ask("access", "invite", "gateway", "--name", "hv", "--out", "hv.token")
        run(args.tidemark, "context", "add", "hv", "--token-file", "hv.token")
        first = Node("gateway").start("gateway", "--name", "hv", "--context", "hv")
        first.await_ready()
        nodes.append(first)
    return nodes, [Export(first, guest) for guest in guests]


def idle(number, disk, seconds):
    return 0


def light(number, disk, seconds):
    dice, rate = random.Random(f"{number} {seconds}"), 0.2 + 1.8 * number / (GUESTS - 1)
    count = round(rate * seconds)
    times = sorted(dice.uniform(0, seconds) for _ in range(count))
    for last, at in zip([0] + times, times):
        time.sleep(at - last)  # never catches up, or a stall of the machine would end in a burst
        disk.write(dice.randrange(0, DISK, BLOCK), os.urandom(BLOCK))
        disk.flush()
    return count * BLOCK


def stream(number, disk, seconds):
    began, count = time.monotonic(), 16 * seconds if number == 0 else 0
    for i in range(count):
        time.sleep(max(0, began + i / 16 - time.monotonic()))
        disk.write(i * MIB % DISK, os.urandom(MIB))
        if i % 16 == 15:
            disk.flush()
    return count * MIB


def measure(nodes, disks, load, seconds):
    """Runs a load, and returns a line for each node."""
    before, began = [node.counters() for node in nodes], time.monotonic()
    with ThreadPoolExecutor(GUESTS) as pool:
        guests = [pool.submit(load, number, disk, seconds) for number, disk in enumerate(disks)]
        for at in range(WRITEBACK, seconds + WRITEBACK, WRITEBACK):
            time.sleep(max(0, began + min(at, seconds) - time.monotonic()))
            run("sync", "--file-system", *(node.folder for node in nodes))
    payload, took, lines = sum(guest.result() for guest in guests), time.monotonic() - began, []
    for node, start in zip(nodes, before):
        written, flushes = (now - then for now, then in zip(node.counters(), start))
        lines.append(f"{node.name:8}{load.__name__:7}{written / took * 3600 / 1e6:9.0f} MB/h"
                     f"{flushes / took:7.1f} flushes/s" + (f"{written / payload:7.1f} bytes for each" if payload else ""))
    return lines


loads = {load.__name__: load for load in (idle, light, stream)}
parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
parser.add_argument("tidemark", type=os.path.abspath, help="the binary")
parser.add_argument("setup", choices=["file", "node", "gateway", "mirror", "cluster"])
parser.add_argument("loads", nargs="+", choices=loads)
parser.add_argument("--seconds", type=int, default=240, help="how long each load is counted (default: 240)")
parser.add_argument("--warm-up", type=int, default=70, help="how long it runs before that (default: 70)")
parser.add_argument("--snapshots", metavar="INTERVAL", help="keep a history, and take snapshots this often, such as 1m")
args = parser.parse_args()
signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
with cleanup:
    os.chdir(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="wear")))
    # Keeps the commands away from the caller's contexts and settings.
    for name in [name for name in os.environ if name.startswith(("TIDEMARK_", "XDG_"))]:
        del os.environ[name]
    os.environ["HOME"] = os.getcwd()
    nodes, disks = set_up()
    for name in args.loads:
        measure(nodes, disks, loads[name], args.warm_up)
        print(*measure(nodes, disks, loads[name], args.seconds), sep="\n", flush=True)
