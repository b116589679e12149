//go:build medium || long

package failover_test

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/base/wait"
	"tidemark/internal/nbd/nbdclient"
)

const (
	badDayGuests = 20
	// badDayPace is the time between two writes of a guest, and badDayLag is what west lacks when east is lost.
	badDayPace = 200 * time.Millisecond
	badDayLag  = 3 * time.Second
)

// badDay is two sites with TLS at the ends of a cable, of which west follows east's pool vms. This process is the machine
// of the administrator and of the guests' gateway. Each of these has a context for each site.
type badDay struct {
	t          *testing.T
	east, west *harness.Site
	cable      *harness.Cable
	admin      []string // what runs the program with the administrator's contexts
	gateway    *harness.Gateway
	pace       time.Duration
	guests     []*numberingGuest
}

// badDaySlots bounds the bad days that run at a time. Each keeps a processor busy, and starved sites exceed their timeouts.
var badDaySlots = make(chan struct{}, runtime.GOMAXPROCS(0))

// newBadDay makes sites that have not been started.
func newBadDay(t *testing.T) *badDay {
	t.Helper()
	badDaySlots <- struct{}{}
	t.Cleanup(func() { <-badDaySlots })
	d := &badDay{t: t, cable: harness.NewCable(t), east: harness.NewSite(t, "east"), west: harness.NewSite(t, "west"), pace: badDayPace}
	for i, s := range d.sites() {
		space, address := d.cable.Spaces[i], d.cable.Address(i)
		d.cable.IP("-n", space, "route", "add", d.cable.Address(1-i), "dev", space+"t")
		s.Within, s.NATS = []string{"ip", "netns", "exec", space}, address+":4222"
		s.Flags = []string{"--nats-listen", "127.0.0.1:4222", "--listen", address}
		s.Creds, s.CA = filepath.Join(s.Data(), "operator.nk"), filepath.Join(s.Data(), "site-ca.pem")
	}
	return d
}

func (d *badDay) sites() []*harness.Site { return []*harness.Site{d.east, d.west} }

// start returns when the guests write at east, and west follows.
func (d *badDay) start(guests int) *badDay {
	d.t.Helper()
	d.east.Start()
	d.west.Start()
	harness.Peers(d.t, "vms", d.east, d.west)
	d.admin = d.withContexts("operator")
	d.gateway = harness.NewGateway(d.t, nil, "--context", "east", "--context", "west")
	d.gateway.Within = d.withContexts("gateway")
	d.gateway.Start()
	for range guests {
		d.addGuest(d.east)
	}
	d.west.Must("mirror", "add", "vms", "--all")
	d.awaitGuests(1)
	d.awaitMirrored(d.east, d.west)
	return d
}

// withContexts stores a context for each site in a new folder, and returns what runs a program with them.
func (d *badDay) withContexts(role string) []string {
	d.t.Helper()
	folder := "XDG_CONFIG_HOME=" + d.t.TempDir()
	for _, s := range d.sites() {
		token := s.Must("access", "invite", role)
		if r := harness.RunProgram(d.t, "env", []byte(token), folder, harness.Program, "context", "add", s.Name, "--token-file", "-"); r.Code != 0 {
			d.t.Fatal(r)
		}
	}
	return []string{"env", folder}
}

// isolateEast lets the guests write for badDayLag what west does not get. Then east's machine falls silent for everyone.
func (d *badDay) isolateEast() (reconnect func()) {
	d.t.Helper()
	d.cable.Become(harness.Weather{Hole: true})
	d.awaitGuests(int64(badDayLag / d.pace))
	d.cable.IP("-n", d.cable.Spaces[0], "route", "add", "blackhole", d.cable.OwnAddress(0))
	return func() {
		d.cable.IP("-n", d.cable.Spaces[0], "route", "del", "blackhole", d.cable.OwnAddress(0))
		d.cable.Become(harness.Weather{})
	}
}

// loseEast is isolateEast, and kills the site too.
func (d *badDay) loseEast() (restart func()) {
	d.t.Helper()
	reconnect := d.isolateEast()
	d.east.Kill()
	return func() {
		reconnect()
		d.east.Start()
	}
}

// launch starts a command of the administrator.
func (d *badDay) launch(at *harness.Site, args ...string) *harness.Process {
	d.t.Helper()
	command := slices.Concat(d.admin, []string{harness.Program, "--context", at.Name, "-o", "json"}, args)
	return harness.StartProcess(d.t, args[0], filepath.Join(d.t.TempDir(), "messages"), command...)
}

// resultOf waits for the end of a command.
func (d *badDay) resultOf(p *harness.Process) harness.Result {
	d.t.Helper()
	timeout := 2*harness.WaitTimeout + time.Duration(len(d.guests))*2*time.Second // directories switch a few at a time
	harness.AwaitEvery(d.t, harness.FastPoll, timeout, "the end of "+p.Name, func() error { return harness.Unless(wait.Fired(p.Ended), "it runs") })
	harness.CheckLog(d.t, p.Name, p.Log)
	return harness.Result{Args: p.Cmd.Args[len(d.admin)+1:], Code: p.ExitCode(d.t), Stdout: p.Out.String(), Stderr: p.LastWords()}
}

// move runs failover or failback once, which must be enough.
func (d *badDay) move(to *harness.Site, args ...string) harness.Result {
	d.t.Helper()
	return d.demandMoved(to, d.launch(to, args...))
}

// movedDirectory is a row of the report of failover and failback.
type movedDirectory struct {
	Directory, Result string
	ConflictImages    []string `json:"conflict_images"`
	Gateways          []struct{ Followed bool }
}

func (d *badDay) rowsOf(r harness.Result) []movedDirectory {
	d.t.Helper()
	var report struct{ Directories []movedDirectory }
	if err := json.Unmarshal([]byte(r.Stdout), &report); err != nil || len(report.Directories) != len(d.guests) {
		d.t.Fatalf("want a row for each of %d directories (%v): %s", len(d.guests), err, r)
	}
	return report.Directories
}

// demandMoved fails the test unless a command succeeds, all directories are then primary at its site, and all guests go on.
func (d *badDay) demandMoved(to *harness.Site, p *harness.Process) harness.Result {
	d.t.Helper()
	began := time.Now()
	r := d.resultOf(p)
	if r.Code != 0 {
		d.t.Fatal(r)
	}
	d.t.Logf("%s at %s ends after %s", p.Name, to.Name, harness.Seconds(began))
	all := harness.Query[[]harness.MirrorState](to, "mirror", "status", "vms")
	for _, row := range d.rowsOf(r) {
		if !slices.ContainsFunc(all, func(m harness.MirrorState) bool { return m.Directory == row.Directory && m.Role == "master" }) {
			d.t.Fatalf("%s is not primary at %s after %s", row.Directory, to.Name, r)
		}
	}
	d.awaitGuests(2) // the first may have been answered before
	return r
}

// awaitMirrored waits until a replica follows in every directory, and has all that its primary has now.
func (d *badDay) awaitMirrored(primary, replica *harness.Site) {
	d.t.Helper()
	want := harness.Query[[]harness.MirrorState](primary, "mirror", "status", "vms")
	harness.Await(d.t, harness.WaitTimeout, replica.Name+" follows "+primary.Name, func() error {
		got, err := harness.Try[[]harness.MirrorState](replica, "mirror", "status", "vms")
		if len(got) != len(want) {
			return harness.Unless(false, "%d of %d directories, %v", len(got), len(want), err)
		}
		for i, m := range got {
			if m.State != "replaying" || m.Primary != primary.Name || m.Position.Before(want[i].Position) {
				return fmt.Errorf("%+v", m)
			}
		}
		return nil
	})
}

// demandAllBack stops the guests, and fails the test unless east and its replicas at west have every write.
func (d *badDay) demandAllBack() {
	d.t.Helper()
	for _, g := range d.guests {
		g.stop.Store(true)
	}
	for _, g := range d.guests {
		if <-g.ended; g.err != nil {
			d.t.Fatalf("%s: %v", g.image, g.err)
		}
	}
	d.awaitMirrored(d.east, d.west)
	for _, s := range d.sites() {
		for _, g := range d.guests {
			g.demandWritesAt(s)
		}
	}
}

// addGuest creates a directory with an image, and starts its guest.
func (d *badDay) addGuest(at *harness.Site) {
	d.t.Helper()
	g := &numberingGuest{image: fmt.Sprintf("vms/guest%03d/disk", len(d.guests)+1), ended: make(chan struct{})}
	at.Must("image", "create", g.image, "--size", "4MiB")
	conn := d.gateway.Dial(g.image)
	d.guests = append(d.guests, g)
	go func() {
		defer close(g.ended)
		defer harness.HangUp(conn)
		g.err = g.write(d.t.Context(), conn, d.pace)
	}()
}

// awaitGuests waits until each guest has had n more writes answered.
func (d *badDay) awaitGuests(n int64) {
	d.t.Helper()
	var targets []int64
	for _, g := range d.guests {
		targets = append(targets, g.answered.Load()+n)
	}
	for i, g := range d.guests {
		harness.AwaitEvery(d.t, harness.FastPoll, harness.WaitTimeout, "writes to "+g.image, func() error {
			if wait.Fired(g.ended) {
				d.t.Fatalf("%s, write %d: %v", g.image, g.answered.Load(), g.err)
			}
			return harness.Unless(g.answered.Load() >= targets[i], "write %d waits", g.answered.Load())
		})
	}
}

// numberingGuest puts its write N into sector N, so that no write hides the loss of another. It keeps one NBD connection,
// and ends at its first error.
type numberingGuest struct {
	image    string
	answered atomic.Int64
	stop     atomic.Bool
	ended    chan struct{} // then err is set
	err      error

	mu      sync.Mutex
	longest guestPause
}

// guestPause is a guest's wait for one write.
type guestPause struct {
	took  time.Duration
	ended time.Time
}

func (g *numberingGuest) sector(n int64) []byte {
	return fmt.Appendf(nil, "%-*s", harness.DiskSector, fmt.Sprint(g.image, " write ", n))
}

func (g *numberingGuest) write(ctx context.Context, conn *nbdclient.Conn, pace time.Duration) error {
	for n, due := int64(0), time.Tick(pace); !g.stop.Load(); <-due {
		asked := time.Now()
		if err := conn.WriteAt(ctx, g.sector(n), uint64(n*harness.DiskSector), n%harness.FuaOneIn == 0); err != nil {
			return err
		}
		g.mu.Lock()
		if took := time.Since(asked); took > g.longest.took {
			g.longest = guestPause{took, time.Now()}
		}
		g.mu.Unlock()
		n = g.answered.Add(1)
	}
	return conn.Flush(ctx)
}

// takeLongestPause returns the longest pause since the last call.
func (g *numberingGuest) takeLongestPause() (p guestPause) {
	g.mu.Lock()
	defer g.mu.Unlock()
	p, g.longest = g.longest, p
	return p
}

func (g *numberingGuest) demandWritesAt(s *harness.Site) {
	s.T.Helper()
	n, unwritten := int64(0), make([]byte, harness.DiskSector)
	s.Contents(g.image, func(_ uint64, p []byte) {
		for got := range slices.Chunk(p, harness.DiskSector) {
			want := unwritten
			if n < g.answered.Load() {
				want = g.sector(n)
			}
			if !bytes.Equal(got, want) {
				s.T.Fatalf("after %d writes, sector %d of %s at %s has %.40q", g.answered.Load(), n, g.image, s.Name, got)
			}
			n++
		}
	})
}
