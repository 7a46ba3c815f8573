package nemesis

import (
	"io"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// A proxy intercepts a gateway's connections to one chunkserver by taking that chunkserver's
// address in the gateway's namespace. It can buffer the gateway's traffic and deliver it
// later, even after the gateway has exited.
type proxy struct {
	t        *testing.T
	target   string
	listener net.Listener
	conns    sync.WaitGroup

	mu      sync.Mutex
	ups     []net.Conn    // to the chunkserver
	downs   []net.Conn    // from the gateway
	held    int           // bytes currently buffered
	holding bool          // whether the gateway's traffic is being buffered
	release chan struct{} // closed to release the buffered traffic
}

// mostHeld limits the bytes buffered per connection.
const mostHeld = 64 << 20

// startProxy runs a proxy until the test ends. The gateway must not have connected to the
// chunkserver yet.
func startProxy(t *testing.T, gateway, chunkserver *process) *proxy {
	t.Helper()
	// Do not answer ARP for the borrowed address, so that only the gateway is redirected.
	must(t, ip("netns", "exec", gateway.name, "sh", "-c", "echo 1 >/proc/sys/net/ipv4/conf/all/arp_ignore"))
	must(t, ip("-n", gateway.name, "addr", "add", chunkserver.address+"/32", "dev", "lo"))
	target := chunkserver.address + ":" + chunkPort
	l, err := gateway.listen(target)
	must(t, err)
	p := &proxy{t: t, target: target, listener: l, release: make(chan struct{})}
	p.conns.Go(p.accept)
	t.Cleanup(func() {
		l.Close()
		p.letGo()
		p.closeAll()
		p.conns.Wait()
	})
	return p
}

func (p *proxy) accept() {
	for {
		down, err := p.listener.Accept()
		if err != nil {
			return
		}
		up, err := net.DialTimeout("tcp", p.target, toolLimit)
		if err != nil {
			down.Close()
			continue
		}
		p.mu.Lock()
		p.ups, p.downs = append(p.ups, up), append(p.downs, down)
		p.mu.Unlock()
		p.conns.Go(func() { p.forward(up.(*net.TCPConn), down) })
		p.conns.Go(func() {
			io.Copy(down, up) // until the chunkserver has read everything and closes
			down.Close()
		})
	}
}

// forward copies the gateway's traffic to the chunkserver. Buffered data is delivered later,
// followed by the close of the connection.
func (p *proxy) forward(up *net.TCPConn, down net.Conn) {
	defer up.CloseWrite()
	b := make([]byte, 64<<10)
	for {
		n, err := down.Read(b)
		if n > 0 && p.holds() {
			p.deliverLate(up, down, b[:n])
			return
		}
		if _, failed := up.Write(b[:n]); failed != nil || err != nil {
			p.awaitRelease(err)
			return
		}
	}
}

// awaitRelease hides a closed connection from the chunkserver while traffic is buffered.
func (p *proxy) awaitRelease(ended error) {
	if ended != nil && p.holds() {
		<-p.release
	}
}

// deliverLate buffers the gateway's traffic and delivers it on release.
func (p *proxy) deliverLate(up, down net.Conn, first []byte) {
	late := append([]byte(nil), first...)
	p.count(len(first))
	reading := make(chan struct{})
	go func() {
		defer close(reading)
		b := make([]byte, 64<<10)
		for len(late) < mostHeld {
			n, err := down.Read(b)
			late = append(late, b[:n]...)
			p.count(n)
			if err != nil {
				return
			}
		}
	}()
	<-p.release
	down.SetReadDeadline(time.Now()) // do not wait for further data
	<-reading
	up.Write(late)
}

func (p *proxy) holds() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.holding
}

func (p *proxy) count(n int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.held += n
}

// hold starts buffering the gateway's traffic.
func (p *proxy) hold() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.holding = true
}

// heldBack returns the number of bytes buffered.
func (p *proxy) heldBack() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.held
}

// letGo releases the buffered traffic. It is idempotent.
func (p *proxy) letGo() {
	p.mu.Lock()
	defer p.mu.Unlock()
	select {
	case <-p.release:
	default:
		close(p.release)
	}
}

func (p *proxy) closeAll() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range slices.Concat(p.ups, p.downs) {
		c.Close()
	}
}

// deliver releases the buffered traffic and waits until the chunkserver has read it and closed
// the connections.
func (p *proxy) deliver() {
	p.t.Helper()
	p.listener.Close()
	p.letGo()
	p.mu.Lock()
	for _, down := range p.downs {
		down.SetReadDeadline(time.Now()) // a paused gateway does not close an idle connection
	}
	p.mu.Unlock()
	read := make(chan struct{})
	go func() { p.conns.Wait(); close(read) }()
	select {
	case <-read:
	case <-time.After(patient):
		p.t.Fatal("the chunkserver did not close the old connections")
	}
}

// Buffered data arrives intact after its sender has exited.
func TestProxyDeliversLate(t *testing.T) {
	n := newNetwork(t)
	gateway := &process{host: n.newHost("gateway")}
	chunks := &process{host: n.newHost("chunkserver")}
	l, err := chunks.listen(chunks.address + ":" + chunkPort)
	must(t, err)
	defer l.Close()
	p := startProxy(t, gateway, chunks)
	sender, err := gateway.command("bash", "-c", "exec 3<>/dev/tcp/"+chunks.address+"/"+chunkPort+
		" && echo early >&3 && read -t 30 -u 3 && echo late >&3")
	must(t, err)
	must(t, sender.Start())
	conn, err := l.Accept()
	must(t, err)
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(toolLimit))
	b := make([]byte, 6)
	_, err = io.ReadFull(conn, b)
	must(t, err)
	p.hold()
	_, err = io.WriteString(conn, "go on\n")
	must(t, err)
	must(t, sender.Wait())
	polltest.AwaitWithin(t, toolLimit, "something to be held back", func() bool { return p.heldBack() == len("late\n") })
	conn.SetReadDeadline(time.Now().Add(50 * time.Millisecond))
	if n, err := conn.Read(b); n > 0 || err == io.EOF {
		t.Fatalf("%q, %v arrived early", b[:n], err)
	}
	conn.SetReadDeadline(time.Now().Add(toolLimit))
	p.letGo()
	late, err := io.ReadAll(conn)
	must(t, err)
	if string(late) != "late\n" {
		t.Errorf("%q arrived late", late)
	}
	conn.Close()
	p.deliver()
}
