"""Calls librbd for ceph.go, on one connection to the cluster.

Each line of the input is a JSON array with a function's name and its arguments. The reply is a line with its value.
A failure ends the program.
"""
import json
import sys
import zlib

import rados
import rbd

CONF, POOL, CLONE_FORMAT, SNAPSHOT, PREFIX = sys.argv[1:]
OBJECT_SIZE = 4 << 20
TIMEOUT = "60"  # seconds

options = {"rbd_default_clone_format": CLONE_FORMAT, "client_mount_timeout": TIMEOUT, "rados_osd_op_timeout": TIMEOUT}
cluster = rados.Rados(conffile=CONF, conf=options)
cluster.connect()
pool = cluster.open_ioctx(POOL)


def replicas() -> int:
    request = {"prefix": "osd pool get", "pool": POOL, "var": "size", "format": "json"}
    return json.loads(cluster.mon_command(json.dumps(request), b"")[1])["size"]


def create(name: str, size: int) -> None:
    rbd.RBD().create(pool, name, size)


def snapshot(name: str) -> None:
    with rbd.Image(pool, name) as image:
        image.create_snap(SNAPSHOT)


def clone(name: str, child: str) -> None:
    rbd.RBD().clone(pool, name, SNAPSHOT, pool, child)


def flatten(name: str) -> None:
    with rbd.Image(pool, name) as image:
        image.flatten()


def rollback(name: str) -> None:
    with rbd.Image(pool, name) as image:
        image.rollback_to_snap(SNAPSHOT)


def delete(name: str) -> None:
    rbd.RBD().remove(pool, name)


def describe(name: str) -> dict[str, int | bool]:
    if name not in rbd.RBD().list(pool):
        return {}
    with rbd.Image(pool, name, read_only=True) as image:
        return {"Size": image.size(), "HasSnapshot": any(image.list_snaps()), "HasParent": image.overlap() > 0}


def write(name: str, path: str) -> None:
    with rbd.Image(pool, name) as image, open(path, "rb") as file:
        while part := file.read(OBJECT_SIZE):
            image.write(part, file.tell() - len(part))
        image.flush()


def checksum(name: str, length: int) -> int:
    crc = 0
    with rbd.Image(pool, name, read_only=True) as image:
        for offset in range(0, length, OBJECT_SIZE):
            crc = zlib.crc32(image.read(offset, min(OBJECT_SIZE, length - offset)), crc)
    return crc


def delete_snapshots(name: str) -> None:
    with rbd.Image(pool, name) as image:
        for snap in list(image.list_snaps()):
            image.remove_snap(snap["name"])


def clean_up() -> None:
    """A clone's name continues that of its parent, so the reverse order removes it first."""
    for name in sorted(rbd.RBD().list(pool), reverse=True):
        if name.startswith(PREFIX):
            delete_snapshots(name)
            delete(name)


try:
    for line in sys.stdin:
        function, *arguments = json.loads(line)
        print(json.dumps(globals()[function](*arguments)), flush=True)
finally:
    clean_up()
    pool.close()
    cluster.shutdown()
