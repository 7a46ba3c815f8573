// Package disk attaches volumes as block devices of this machine, and formats and mounts them.
//
//	m := disk.Machine{API: api, User: "root", Gateway: "/run/localsnap-gateway/nbd.sock"}
//	d, err := m.Attach(ctx, disk.Wish{Volume: "/db", FileSystem: "ext4"})
//	...
//	err = m.Mount(ctx, d.Name, "/srv/db")
//	...
//	err = m.Detach(ctx, d.Name, false) // unmounts first
//
// Every call is idempotent and completes the work of an earlier call whose process was
// killed, so a caller can run the full sequence each time.
//
// A disk outlives the process that attached it and survives outages of the gateway and the
// cluster: the kernel queues requests for up to Wish.Patience while [Machine.Watch] reconnects.
//
// # Identity
//
// A disk's reservation says which volume it holds. Its name is only a local handle, derived
// from the path that the volume had when it was attached. Volumes can be renamed, so code
// that starts from a path asks the cluster for its reservations ([Machine.Find]). Mounts are
// matched to a disk by device number, never by their path alone (mounts.go).
//
// # Parts
//
// This package has the records and the reservations of the disks, and the order of the steps. The steps that need root
// pass through one interface (host.go), which tests replace. The mechanisms of Linux are in the packages below internal,
// which know nothing of records or reservations:
//
//	nbddriver, fusedriver              turn an NBD export into a block device
//	keeper, supervisor, freezeguard    background processes: they watch a job's disk, restart a relay, and thaw a file system
//	overlayprocess, fusefile           the process that serves a job's local writes, and its FUSE server
//	fsmount                            mounts, and their users in all namespaces
//	fstrim                             the trim of a file system, which skips a disk's holes
//	signature, ext4                    what a volume holds, and the size and the errors of an ext4
//	blockdevice, loopdevice, disktool  devices, and the programs that change them
//
// # Invariants
//
//   - A disk's record is written before any other step and removed last (record.go), so an
//     interrupted attach or detach can always be completed. Only the reservation of a job precedes it,
//     and that one expires (job.go).
//   - The reservation is created before the device and deleted after it. Once another disk has
//     taken the volume over, the gateway rejects the old one and its device fails, so stale
//     data never overwrites newer data.
//   - A device is found by its nbd backend identifier or loop backing file, never by its
//     number, which the kernel reuses.
//   - A disk that is in use is detached only by force, or once it has ended and is disposable (expiry.go).
//   - mkfs runs only on a volume without allocated blocks, or after an interrupted mkfs.
//   - The key of an encrypted disk is never stored, and a wrong one changes nothing (luks.go).
//   - A process that changes a disk holds the lock on its record. Reconnecting takes no lock,
//     because the lock's holder may be blocked in I/O on the disk.
package disk

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/blockdevice"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/nbddriver"
)

var (
	// ErrNoDriver means that the kernel has no nbd driver.
	ErrNoDriver = nbddriver.ErrNoDriver
	// ErrOldKernel means that the kernel's nbd driver has no backend identifiers.
	ErrOldKernel = nbddriver.ErrOldKernel
	// ErrNoRights means that the caller is not root.
	ErrNoRights = nbddriver.ErrNoRights
	// ErrInUse means that the disk is open or mounted.
	ErrInUse = errors.New("in use")
	// ErrNotAttached means that this machine has no such disk.
	ErrNotAttached = errors.New("is not attached here")
	// ErrHasData means that a file system was requested on a volume that holds other data.
	ErrHasData = errors.New("has data, but no recognized file system")
	// ErrOtherFileSystem means that the volume has a different file system than requested.
	ErrOtherFileSystem = errors.New("has another file system")
	// ErrNoFileSystem means that there is no file system to mount.
	ErrNoFileSystem = errors.New("has no recognized file system")
	// ErrMountFailed means that the kernel has rejected a file system or its mount options.
	ErrMountFailed = errors.New("cannot mount the file system")
	// ErrNoKey means that the volume is encrypted, and no key was given or found.
	ErrNoKey = errors.New("is encrypted, and needs its key")
	// ErrWrongKey means that the key does not open the volume's LUKS header.
	ErrWrongKey = errors.New("does not accept this key")
	// ErrReplaced means that the disk has lost its reservation, usually to a takeover.
	ErrReplaced = errors.New("another disk has taken over the volume")
	// ErrRenamed means that the disk attached under a path holds a volume that now has
	// another path.
	ErrRenamed = errors.New("was renamed while attached")
	// ErrFailed means that the device fails all I/O, because it was disconnected or because
	// nbdfuse or qemu-nbd exited.
	ErrFailed = errors.New("the disk has failed")

	// errNoCluster means that Machine.API is nil.
	errNoCluster = errors.New("the cluster is out of reach")
)

// Machine manages the disks of this machine. Its methods are safe for concurrent use, also
// across processes.
type Machine struct {
	API     *client.Client // the cluster's API
	User    string         // the user on whose behalf volumes are attached
	Gateway string         // the gateway for new disks: a socket path or HOST:PORT
	Log     *slog.Logger   // may be nil

	// Remote, if set, describes API, whose token may open data. A new disk then uses Gateway only if that is set and
	// belongs to the same cluster. Otherwise it reaches its data through the metadata servers.
	Remote *Remote
	// Program is the path of the localsnap executable, which runs the relays of such disks, and serves local writes.
	Program string

	// Name identifies this machine in new reservations. Empty means the host name.
	Name string

	// Timeout limits each request to the cluster or the gateway, including retries, and the
	// wait for a disk's lock. Zero means defaultTimeout.
	Timeout time.Duration

	// Dir holds the disk records and must survive a reboot. Empty means DefaultDir.
	Dir string

	// Keys is the directory in which FindKey looks for the key of an encrypted volume, unless Wish.Key
	// is set. It may be empty.
	Keys string

	// Container means that this process runs in a privileged container that has the host's PID
	// namespace and /sys. The programs that serve a Fuse disk then move to the root cgroup, because
	// the runtime kills all processes in the container's cgroup when it stops.
	Container bool

	// Staging means that containers get bind mounts of the disks, and never use the directories that
	// Mount mounts them at. A copy of such a mount, as in a container that mounts the host's root
	// directory, is then no user of the disk, and Detach removes it.
	Staging bool

	fakeHost host // nil, except in tests
}

func (m *Machine) timeout() time.Duration { return cmp.Or(m.Timeout, defaultTimeout) }

func (m *Machine) log() *slog.Logger { return cmp.Or(m.Log, slog.New(slog.DiscardHandler)) }

// Disks is the part of Machine that the container front ends need. Their tests use a fake.
type Disks interface {
	Attach(context.Context, Wish) (Disk, error)
	Mount(ctx context.Context, name, dir string, options ...string) error
	Grow(ctx context.Context, name string) error
	Detach(ctx context.Context, name string, force bool) error
	Disk(name string) (Disk, error)
	Disks() ([]Disk, error)
	Check(ctx context.Context, name string) error
	Frozen(ctx context.Context, volume string, do func() error) error
	ReadOnlyDevice(ctx context.Context, name string) (string, error)
}

// DefaultDir is the default of Machine.Dir.
const DefaultDir = "/var/lib/localsnap/disks"

// defaultTimeout is the default of Machine.Timeout.
const defaultTimeout = 30 * time.Second

// DefaultPatience is the default of Wish.Patience.
const DefaultPatience = 10 * time.Minute

// Wish specifies a disk to attach.
type Wish struct {
	Volume   string        // PATH or PATH@SNAPSHOT
	Name     string        // the disk's name; empty means NameOf(Volume)
	ReadOnly bool          // implied for a snapshot; ignored with Copy
	Patience time.Duration // how long I/O waits during an outage, or for space, before it fails; zero means DefaultPatience
	Purpose  string        // optional description, shown with the reservation

	// FileSystem is ext4, xfs or btrfs. It is created if the volume has no allocated blocks.
	// Attach fails if the volume holds anything else. If FileSystem is empty, any content is
	// accepted.
	FileSystem string
	// MkfsOptions are further arguments of the mkfs program, separated by spaces.
	MkfsOptions string

	// Key opens a volume that is encrypted with LUKS. A volume without allocated blocks becomes
	// encrypted, and Attach fails for any other.
	Key string

	// SectorSize is the logical sector size, 512 or 4096 bytes. Zero means 512, unless the
	// volume's partition table or boot sector was written for 4096.
	SectorSize int

	// Copy attaches a writable clone of the snapshot, which Detach deletes. File systems need
	// one to replay their journal when they are mounted. Mount mounts it read-only.
	Copy bool
	// TakeOver revokes the reservations of other disks that hold the volume, also that of a peer.
	TakeOver bool
	// PairWith names the machine from which a virtual machine is migrating. If a disk of that machine
	// holds the volume for the same Purpose, the new disk is paired with it: both work until one is
	// detached. Their caches are not coherent, so only one may be in use at a time, with O_DIRECT.
	PairWith string
	// EndThird lets PairWith end any further reservation of the volume that has the same Purpose, such
	// as one that an earlier migration has left.
	EndThird bool
	// Fuse uses nbdfuse, qemu-nbd and a loop device instead of the kernel's nbd driver. The disk
	// fails if either program exits.
	Fuse bool

	// Reservation makes this the disk of a job. It is the UUID of a draft, or of the reservation of a private copy,
	// which the disk adopts. Volume then only describes the disk, and selects its key. Name must be unique.
	// FileSystem applies only if the volume is empty.
	Reservation string
	// InheritsGuests declares that the draft names no guests, so its image gets only those of an earlier one.
	InheritsGuests bool
	// Transient lets [Machine.RemoveOrphans] remove the disk of a job once this process has exited.
	Transient bool
	// Local keeps the writes of a job on this machine until Save. It implies Fuse, but needs neither nbdfuse nor
	// qemu-nbd. The reservation must have LocalWrites. See [Machine.CheckLocal].
	Local LocalStore
	// Expires is when a job ends at the latest, unless it is Transient. Until then, other jobs leave its mount alone,
	// even if its disk has failed.
	Expires time.Time
}

// Disk is a volume that is attached to this machine.
type Disk struct {
	Name        string // local handle, and the path below /dev/disk/by-localsnap
	Volume      string // PATH or PATH@SNAPSHOT at the time it was attached
	ReadOnly    bool
	Patience    time.Duration
	SectorSize  int    `json:",omitempty"` // in bytes; zero in records written by version 0.2
	Copy        string `json:",omitempty"` // path of the clone that stands in for the snapshot
	Fuse        bool   `json:",omitempty"`
	Encrypted   bool   `json:",omitempty"` // Device is a dm-crypt mapping
	Gateway     string
	ID          string // random and unique; the Device of its reservation
	Reservation string // UUID of its reservation
	Mount       string `json:",omitempty"` // where Mount mounted it, with symbolic links resolved

	VolumeID   string `json:",omitempty"` // the FileInfo.ID of the reserved volume; empty in records up to version 0.9
	Disposable bool   `json:",omitempty"` // that volume was a disposable clone when it was attached, or the disk is a draft
	Private    bool   `json:",omitempty"` // that volume is a private copy, which ends with the reservation
	Job        bool   `json:",omitempty"` // see Wish.Reservation
	Draft      bool   `json:",omitempty"` // see Machine.Save
	Transient  bool   `json:",omitempty"` // see Wish
	Contained  bool   `json:",omitempty"` // the device goes with the container in which it was created
	Cacheable  bool   `json:",omitempty"` // its relay may read ahead; no other disk can change the content
	Formatted  bool   `json:"-"`          // this call of Attach has created the file system

	KnownErrors    uint32 `json:",omitempty"` // the errors that the ext4 of a draft had counted before Mount
	InheritsGuests bool   `json:",omitempty"` // see Wish

	Local   LocalStore `json:",omitzero"` // see Wish
	Expires time.Time  `json:",omitzero"` // see Wish
	Cause   string     `json:"-"`         // why the disk of a job has failed, if one of its processes knows

	Remote  *Remote `json:",omitempty"` // set if the disk uses the metadata servers; Gateway is then the socket of its relay, if any
	NoRelay bool    `json:"-"`          // that relay has been killed, so I/O waits

	Device string    `json:"-"` // such as /dev/nbd0; empty if there is none, as after a reboot
	Lost   time.Time `json:"-"` // when a reconnect last failed; zero while connected
	Ended  bool      `json:"-"` // the device is disconnected but still open, and fails all I/O
	Failed bool      `json:"-"` // a program that serves the device has exited, so the device fails all I/O
	At     string    `json:"-"` // a mount point of the disk, whether or not Mount created it

	fakeHost host // that of its Machine
	staged   bool // Machine.Staging, during Detach

	awaitsCopies bool // a save waits for copies of the mount in other namespaces, so they do not count as users
}

// Path returns the disk's stable device path.
func (d Disk) Path() string { return linkPath(d.Name) }

// export returns the NBD export name of the disk.
func (d Disk) export() string { return client.Reservation{UUID: d.Reservation}.Export() }

// Disks returns the disks of this machine, sorted by name.
func (m *Machine) Disks() ([]Disk, error) {
	records, err := m.records()
	if err != nil {
		return nil, err
	}
	disks := []Disk{}
	for _, r := range records {
		d, err := m.Disk(r.Name)
		if errors.Is(err, ErrNotAttached) { // detached since the listing
			continue
		}
		if err != nil {
			return nil, err
		}
		disks = append(disks, d)
	}
	return disks, nil
}

// Disk returns the named disk, or ErrNotAttached. It does not contact the cluster.
func (m *Machine) Disk(name string) (Disk, error) {
	d, err := m.read(name)
	if err != nil {
		return Disk{}, err
	}
	if cause := d.storedCause(); cause != nil {
		d.Cause = cause.Error()
	}
	d.Device, err = d.driver().find(d)
	if errors.Is(err, blockdevice.ErrMissing) {
		d.Mount = ""
		return d, nil
	}
	d.Ended = errors.Is(err, blockdevice.ErrEnded)
	if err != nil && !d.Ended {
		return d, err
	}
	d.Failed = !d.transport().served(d)
	d.NoRelay = d.lacksRelay()
	mounts, own, err := d.mounts()
	d.Mount = ""
	if own != nil {
		d.Mount, d.At = own.Mountpoint, own.Mountpoint
	} else if len(mounts) > 0 {
		d.At = mounts[0].Mountpoint
	}
	return d, err
}

// Find returns the disk that holds the volume or snapshot that has the given path now,
// whatever path it was attached by. The error is ErrNotAttached if there is none.
func (m *Machine) Find(ctx context.Context, volume string) (Disk, error) {
	records, err := m.records()
	if err != nil {
		return Disk{}, err
	}
	if len(records) > 0 {
		for reserved, err := range m.reservationsOf(ctx, volume) {
			if err != nil {
				return Disk{}, err
			}
			for _, d := range records {
				if d.Reservation == reserved.UUID {
					return m.Disk(d.Name)
				}
			}
		}
	}
	return Disk{}, fmt.Errorf("%s %w", volume, ErrNotAttached)
}

// Check returns nil if the named disk has a working device and still holds its reservation.
// Otherwise the error is ErrNotAttached, ErrReplaced, ErrFailed or an error from the cluster.
func (m *Machine) Check(ctx context.Context, name string) error {
	d, err := m.Disk(name)
	if err != nil {
		return err
	}
	if d.Reservation != "" {
		reserved, err := m.reservation(ctx, d)
		if err == nil {
			_, err = m.activate(ctx, d, reserved, false)
		}
		if err != nil {
			return err
		}
	}
	switch {
	case d.Reservation == "" || d.Device == "":
		return fmt.Errorf("%s %w", d.Volume, ErrNotAttached)
	case d.Ended || d.Failed:
		return d.failed()
	}
	return nil
}

func (d Disk) failed() error {
	return fmt.Errorf("%s: %w; run localsnap detach --force, then attach it again", d.Volume, ErrFailed)
}
