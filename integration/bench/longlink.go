package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
)

// A longLink joins two network namespaces at 1 Gbit/s, with an adjustable round trip. It copies packets between two
// TUN devices, because not every kernel has netem. TCP's handshake, slow start and windows therefore all count.
type longLink struct {
	down, up lane // toward the far end, and away from it

	stop    context.CancelFunc
	copying errgroup.Group
}

const (
	nearAddress = "10.78.0.1"
	farAddress  = "10.78.0.2"

	// maxBacklog is how long a packet may queue for the link. The link drops later ones.
	maxBacklog = 50 * time.Millisecond
	// idlePeriod is how often an idle lane checks whether it should stop.
	idlePeriod = 100 * time.Millisecond
	// maxPacket holds 64 KiB of segments that the kernel has joined, and the TUN device's header.
	maxPacket = 65 << 10
)

// newLongLink links two existing namespaces. The caller must call close, even after an error.
func newLongLink(ctx context.Context, near, far string) (*longLink, error) {
	l := new(longLink)
	running, stop := context.WithCancel(context.WithoutCancel(ctx)) // an interrupted job needs the link to clean up
	l.stop = stop

	nearEnd, nearErr := createTUN(ctx, near, nearAddress)
	farEnd, farErr := createTUN(ctx, far, farAddress)
	l.down.from, l.down.to = nearEnd, farEnd
	l.up.from, l.up.to = farEnd, nearEnd
	if err := errors.Join(nearErr, farErr); err != nil {
		return l, err
	}

	l.copying.Go(func() error { return l.down.run(running) })
	l.copying.Go(func() error { return l.up.run(running) })
	return l, nil
}

func (l *longLink) setRoundTrip(d time.Duration) {
	l.down.delay.Store(int64(d / 2))
	l.up.delay.Store(int64(d / 2))
}

// close returns the error, if any, that has stopped a lane early.
func (l *longLink) close() error {
	l.stop()
	err := l.copying.Wait()
	l.down.from.Close()
	l.up.from.Close()
	return err
}

// createTUN adds a TUN device with an address to a namespace. The device exists until its file is closed.
func createTUN(ctx context.Context, namespace, address string) (*os.File, error) {
	const name = "long0"
	var tun *os.File
	err := inNetwork(namespace, func() (err error) {
		tun, err = openTUN(name)
		return err
	})
	if err != nil {
		return tun, fmt.Errorf("create a TUN device in %s: %w", namespace, err)
	}

	if err := execute(ctx, "ip", "-n", namespace, "address", "add", address+"/24", "dev", name); err != nil {
		return tun, err
	}
	return tun, execute(ctx, "ip", "-n", namespace, "link", "set", "dev", name, "up")
}

// inNetwork calls do on a thread that is in a network namespace meanwhile. The thread must then return and live on,
// because its end would kill the servers that it has started with Pdeathsig.
func inNetwork(namespace string, do func() error) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()

	own, err := os.Open("/proc/thread-self/ns/net")
	if err != nil {
		return err
	}
	defer own.Close()
	other, err := os.Open("/run/netns/" + namespace)
	if err != nil {
		return err
	}
	defer other.Close()

	if err := unix.Setns(int(other.Fd()), unix.CLONE_NEWNET); err != nil {
		return err
	}
	err = do()
	return errors.Join(err, unix.Setns(int(own.Fd()), unix.CLONE_NEWNET))
}

// openTUN creates a nonblocking device with segmentation offload, which saves most of the copying's CPU time.
func openTUN(name string) (*os.File, error) {
	request, err := unix.NewIfreq(name)
	if err != nil {
		return nil, err
	}
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI | unix.IFF_VNET_HDR)

	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	tun := os.NewFile(uintptr(fd), name) // still blocking, so Go's poller does not watch it
	return tun, errors.Join(
		unix.IoctlIfreq(fd, unix.TUNSETIFF, request),
		unix.IoctlSetInt(fd, unix.TUNSETOFFLOAD, unix.TUN_F_CSUM|unix.TUN_F_TSO4),
		unix.SetNonblock(fd, true))
}

// A lane is one direction of a longLink.
type lane struct {
	from, to *os.File
	delay    atomic.Int64 // one way, in nanoseconds
	carried  atomic.Int64 // bytes, including the headers of IP and TCP

	inFlight  []packet  // in the order of their arrival
	busyUntil time.Time // when the last packet will have left the sender
}

type packet struct {
	data    []byte
	arrival time.Time
}

// run copies packets until ctx ends. It waits in ppoll, because Go's timers can be a millisecond late.
func (l *lane) run(ctx context.Context) error {
	runtime.LockOSThread() // the timer slack belongs to the thread
	defer runtime.UnlockOSThread()
	if err := unix.Prctl(unix.PR_SET_TIMERSLACK, 1, 0, 0, 0); err != nil {
		return err
	}

	buffer := make([]byte, maxPacket)
	readable := []unix.PollFd{{Fd: int32(l.from.Fd()), Events: unix.POLLIN}}
	for ctx.Err() == nil {
		if err := l.accept(buffer); err != nil {
			return err
		}
		timeout := unix.NsecToTimespec(int64(l.deliver()))
		if _, err := unix.Ppoll(readable, &timeout, nil); err != nil && !errors.Is(err, unix.EINTR) {
			return err
		}
	}
	return nil
}

// accept takes the sender's next packet, if there is one.
func (l *lane) accept(buffer []byte) error {
	n, err := unix.Read(int(l.from.Fd()), buffer)
	if errors.Is(err, unix.EAGAIN) {
		return nil
	}
	if err != nil {
		return err
	}

	now := time.Now()
	backlog := max(0, l.busyUntil.Sub(now))
	if backlog > maxBacklog {
		return nil
	}

	transmission := time.Duration(float64(n) / gigabitPayload * float64(time.Second))
	l.busyUntil = now.Add(backlog + transmission)
	l.inFlight = append(l.inFlight, packet{slices.Clone(buffer[:n]), l.busyUntil.Add(time.Duration(l.delay.Load()))})
	l.carried.Add(int64(n))
	return nil
}

// deliver passes on the packets that have arrived, and returns the time until the next one does.
func (l *lane) deliver() time.Duration {
	for len(l.inFlight) > 0 {
		next := l.inFlight[0]
		if wait := time.Until(next.arrival); wait > 0 {
			return wait
		}

		_, _ = unix.Write(int(l.to.Fd()), next.data) // a failure is a lost packet, as while the device is down
		l.inFlight[0] = packet{}
		l.inFlight = l.inFlight[1:]
	}
	return idlePeriod
}
