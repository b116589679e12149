package harness

import (
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
	"unsafe"

	"tidemark/internal/harness/sitetest/seeded"
)

// Cable is a link between two network namespaces, packet by packet: TCP meets loss, delay
// and silence as on a real one. (tc netem would do, but not every kernel has it.)
type Cable struct {
	t      *testing.T
	net    int       // the number in its addresses
	Spaces [2]string // network namespaces, of east and west
	ends   [2]*os.File
	passed sync.WaitGroup

	mu      sync.Mutex
	weather Weather
}

// Weather is what a cable does to packets, each way.
type Weather struct {
	Hole  bool    // nothing passes
	Loss  float64 // the part of the packets that is lost
	Delay time.Duration
	Rate  int // bytes per second; zero: no bound
}

// queueDelay is how much a cable with a rate holds before it drops: its far end's router.
const queueDelay = 250 * time.Millisecond

// NewCable makes two network namespaces, and a cable between them.
func NewCable(t *testing.T) *Cable {
	t.Helper()
	Need(t, "ip", "ss")
	if os.Geteuid() != 0 {
		t.Skip("SKIPPED: only root makes network namespaces")
	}
	if _, err := os.Stat("/dev/net/tun"); err != nil {
		t.Skipf("SKIPPED: %v", err)
	}
	c := &Cable{t: t, net: freeNetwork(t)}
	for i := range c.Spaces {
		c.addSpace(i)
	}
	for i := range c.Spaces {
		random := seeded.Fork(t)
		c.passed.Go(func() { c.pass(c.ends[i], c.ends[1-i], random) })
	}
	t.Cleanup(func() { // after the sites have ended, before their networks go
		for _, end := range c.ends {
			_ = end.Close()
		}
		c.passed.Wait()
	})
	return c
}

// Address is where this process reaches a namespace, and OwnAddress is where the namespace reaches this process.
func (c *Cable) Address(i int) string { return fmt.Sprintf("10.77.%d.%d", c.net, 4*i+2) }

func (c *Cable) OwnAddress(i int) string { return fmt.Sprintf("10.77.%d.%d", c.net, 4*i+1) }

// CabledPair starts two sites, each in a network namespace of its own, which reach each
// other over a cable alone.
func CabledPair(t *testing.T) (east, west *Site, c *Cable) {
	t.Helper()
	c, east, west = NewCable(t), NewSite(t, "east"), NewSite(t, "west")
	for i, s := range []*Site{east, west} {
		s.Within = []string{"ip", "netns", "exec", c.Spaces[i]}
		_, port, _ := strings.Cut(s.NATS, ":")
		s.NATS = c.Address(i) + ":" + port
		s.Flags = []string{"--insecure", "--nats-listen", "0.0.0.0:" + port, "--advertise", fmt.Sprintf("nats://10.78.%d.%d:%s", c.net, i+1, port)}
		s.Launch()
	}
	east.AwaitReady(t)
	west.AwaitReady(t)
	Peers(t, "vms", east, west)
	return east, west, c
}

// freeNetwork returns a number for the addresses and namespaces of a cable that no other has.
func freeNetwork(t *testing.T) int {
	t.Helper()
	const lowest, highest, tries = 16, 216, 100
	for range tries {
		net := lowest + rand.IntN(highest-lowest) //nolint:forbidigo // concurrent runs must choose differently
		// A socket's name reserves the number until this process ends: the kernel removes a namespace's devices late.
		mark, err := syscall.Socket(syscall.AF_UNIX, syscall.SOCK_DGRAM|syscall.SOCK_CLOEXEC, 0)
		if err != nil {
			t.Fatal(err)
		}
		if syscall.Bind(mark, &syscall.SockaddrUnix{Name: "@tidemark-test-" + spaceName(net, 0)}) != nil {
			_ = syscall.Close(mark)
			continue
		}
		if _, err := os.Stat("/run/netns/" + spaceName(net, 0)); os.IsNotExist(err) {
			return net
		}
	}
	t.Fatal("no free network")
	return 0
}

// spaceName is the name of the network namespace of one end of a cable.
func spaceName(net, end int) string { return fmt.Sprintf("tm%d%c", net, 'e'+rune(18*end)) }

// addSpace makes a namespace with an end of the cable, and a way to it for this process.
func (c *Cable) addSpace(i int) {
	c.t.Helper()
	space := spaceName(c.net, i)
	c.Spaces[i] = space
	if out, err := exec.Command("ip", "netns", "add", space).CombinedOutput(); err != nil {
		c.t.Skipf("SKIPPED: no network namespace: %v: %s", err, out)
	}
	c.t.Cleanup(func() { _ = exec.Command("ip", "netns", "del", space).Run() }) // best effort
	c.ends[i] = c.openEnd(space + "t")
	c.IP("link", "set", space+"t", "netns", space)
	c.t.Cleanup(func() { _ = exec.Command("ip", "link", "del", space+"h").Run() }) // best effort
	c.IP("link", "add", space+"h", "type", "veth", "peer", "name", space+"v", "netns", space)
	c.IP("addr", "add", c.OwnAddress(i)+"/30", "dev", space+"h")
	c.IP("link", "set", space+"h", "up")
	for _, args := range [][]string{
		{"link", "set", "lo", "up"},
		{"addr", "add", c.Address(i) + "/30", "dev", space + "v"},
		{"link", "set", space + "v", "up"},
		{"addr", "add", fmt.Sprintf("10.78.%d.%d", c.net, i+1), "peer", fmt.Sprintf("10.78.%d.%d", c.net, 2-i), "dev", space + "t"},
		{"link", "set", space + "t", "up"},
	} {
		c.IP(append([]string{"-n", space}, args...)...)
	}
}

func (c *Cable) IP(args ...string) {
	c.t.Helper()
	if out, err := exec.Command("ip", args...).CombinedOutput(); err != nil {
		c.t.Fatalf("ip %s: %v: %s", strings.Join(args, " "), err, out)
	}
}

// openEnd makes a network device whose packets are read and written as a file.
func (c *Cable) openEnd(name string) *os.File {
	c.t.Helper()
	fd, err := syscall.Open("/dev/net/tun", syscall.O_RDWR|syscall.O_NONBLOCK|syscall.O_CLOEXEC, 0)
	if err != nil {
		c.t.Skipf("SKIPPED: open /dev/net/tun: %v", err)
	}
	var request struct {
		name  [16]byte
		flags uint16
		_     [22]byte
	}
	copy(request.name[:15], name)
	request.flags = syscall.IFF_TUN | syscall.IFF_NO_PI
	if _, _, errno := syscall.Syscall(syscall.SYS_IOCTL, uintptr(fd), syscall.TUNSETIFF, uintptr(unsafe.Pointer(&request))); errno != 0 {
		_ = syscall.Close(fd)
		c.t.Skipf("SKIPPED: make a network device: %v", errno)
	}
	return os.NewFile(uintptr(fd), name)
}

// Become changes what the cable does.
func (c *Cable) Become(w Weather) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.weather = w
}

// Reset ends the connections over the cable, so that both ends are told, and then no new one
// can be made until the returned function is called.
func (c *Cable) Reset() (heal func()) {
	for i, space := range c.Spaces {
		cmd := exec.Command("ip", "netns", "exec", space, "ss", "-K", "dst", "10.78.0.0/16")
		if out, err := cmd.CombinedOutput(); err != nil {
			c.t.Logf("ss -K at %d: %v: %s", i, err, out)
		}
	}
	east := []string{"-n", c.Spaces[1], "route", "add", "unreachable", "10.78.0.0/16", "metric", "1"}
	c.IP("-n", c.Spaces[1], "link", "set", c.Spaces[1]+"t", "down")
	c.IP(east...)
	return func() {
		east[3] = "del"
		c.IP(east...)
		c.IP("-n", c.Spaces[1], "link", "set", c.Spaces[1]+"t", "up")
	}
}

// pass carries packets one way until the end is closed.
func (c *Cable) pass(from, to *os.File, random *rand.Rand) {
	type packet struct {
		data []byte
		due  time.Time
	}
	under := make(chan packet, 4096)
	var carrying sync.WaitGroup
	carrying.Go(func() {
		for p := range under {
			<-time.After(time.Until(p.due))
			_, _ = to.Write(p.data) // what cannot be written is lost
		}
	})
	defer carrying.Wait()
	defer close(under)
	free := time.Now() // when the cable has carried what it was given
	for {
		data := make([]byte, 2048)
		n, err := from.Read(data)
		if err != nil && !isDown(err) {
			return
		}
		c.mu.Lock()
		w := c.weather
		c.mu.Unlock()
		now := time.Now()
		if free.Before(now) {
			free = now
		}
		if err != nil || w.Hole || random.Float64() < w.Loss || w.Rate > 0 && free.Sub(now) > queueDelay {
			if err != nil {
				<-time.After(PollInterval)
			}
			continue
		}
		if w.Rate > 0 {
			free = free.Add(time.Duration(n) * time.Second / time.Duration(w.Rate))
		}
		under <- packet{data[:n], free.Add(w.Delay)}
	}
}

// isDown reports whether a device cannot be read because it is down.
func isDown(err error) bool { return strings.Contains(err.Error(), syscall.EBADFD.Error()) }
