package nbd_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"os"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"tidemark/internal/nbd"
	"tidemark/internal/nbd/nbdtest"
	"tidemark/internal/nbd/wire"
)

const (
	largest   = 1 << 20 // request at a lab's server
	labBudget = 8 * largest
	forever   = 24 * time.Hour
)

// lab is a server in a synctest bubble. Its connections have no buffers, so a client's pause reaches the server at once.
type lab struct {
	t       *testing.T
	accept  *onePipe
	slow    *nbdtest.Disk // the export of slow clients; the others have "other"
	tls     *tls.Config   // of the clients; nil without TLS
	clients sync.WaitGroup
}

// inLab runs a test against a server with a fake clock. adjust may change the server's configuration.
func inLab(t *testing.T, adjust func(*lab, *nbd.Config), test func(*lab)) {
	synctest.Test(t, func(t *testing.T) {
		l := &lab{t: t, accept: &onePipe{conns: make(chan net.Conn)}, slow: named("slow")}
		l.slow.Record()
		config := nbd.Config{
			Exports: lending{nbdtest.NewExports(l.slow, named("other"))}, Log: slog.New(slog.DiscardHandler),
			Limits: nbd.Limits{PayloadMax: largest, BytesPerConn: 2 * largest, BytesTotal: labBudget},
		}
		config.Spool = nbd.Spool{Folder: t.TempDir(), Free: func(string) (uint64, uint64, error) { return 1 << 40, 1 << 40, nil }}
		if adjust != nil {
			adjust(l, &config)
		}
		var server sync.WaitGroup
		server.Go(func() { _ = nbd.New(config).Serve(t.Context(), l.accept) })
		t.Cleanup(server.Wait)
		test(l)
		l.clients.Wait()
		if left, _ := os.ReadDir(config.Spool.Folder); len(left) > 0 {
			t.Errorf("the spool has left %v", left)
		}
	})
}

func withTLS(l *lab, c *nbd.Config) {
	id := newIdentity(l.t)
	c.TLS = id.server()
	c.TLS.SessionTicketsDisabled = true // the server would wait for the client to read them
	l.tls = id.client()
	began := time.Now()
	l.tls.Time = func() time.Time { return began } // the pauses outlast the certificate
}

// fromHost is a connection from another host.
type fromHost struct {
	net.Conn
	host byte
}

func (c fromHost) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(127, 0, 0, c.host)} }

func (l *lab) dial(host byte) *raw {
	ours, theirs := net.Pipe()
	l.t.Cleanup(func() { _ = ours.Close() })
	l.accept.conns <- fromHost{theirs, host}
	return &raw{t: l.t, conn: ours}
}

func (l *lab) open(name string) *raw {
	c := l.dial(1).hello()
	if l.tls != nil {
		c.expect(wire.RepAck, wire.OptStartTLS, nil)
		c.conn = tls.Client(c.conn, l.tls)
	}
	c.expect(wire.RepAck, wire.OptGo, export(name))
	return c
}

// pace is how a slow client transfers data: it pauses after the first bytes, and after each further step.
type pace struct {
	first, step int
	pause       time.Duration
}

// transfer passes b to a connection's Write or Read.
func (p pace) transfer(b []byte, move func([]byte) (int, error)) error {
	for n := p.first; len(b) > 0; n = p.step {
		for part := b[:min(n, len(b))]; len(part) > 0; {
			moved, err := move(part)
			if err != nil {
				return err
			}
			part, b = part[moved:], b[moved:]
		}
		time.Sleep(p.pause)
	}
	return nil
}

// sink reads a part of want, and compares it, so that the client needs no memory for its replies.
func (c *raw) sink(want []byte) (int, error) {
	got := make([]byte, min(len(want), 16<<10))
	n, err := c.conn.Read(got)
	if !bytes.Equal(got[:n], want[:n]) {
		return n, fmt.Errorf("wrong data, %d bytes before the end of a step", len(want))
	}
	return n, err
}

func noise(n int) []byte {
	b := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{}).Read(b)
	return b
}

// fill writes data to the start of an export, and returns the reply to a READ of it.
func (l *lab) fill(name string, data []byte) (reply []byte) {
	c := l.open(name)
	c.request(write(1, uint32(len(data))), data)
	if errno := c.errno(1); errno != 0 {
		l.t.Fatal(errno)
	}
	return append(wire.AppendSimple(nil, 0, 1), data...)
}

// demandPrompt checks that requests of all sizes to the export "other" are right, and take at most a second each.
func (l *lab) demandPrompt() {
	l.t.Helper()
	c := l.open("other")
	for i, size := range []int{largest, 4096, 300 << 10, largest - 512} {
		data := noise(size + i)[i:]
		began := time.Now()
		c.request(write(1, uint32(size)), data)
		errno := c.errno(1)
		written := time.Now()
		c.request(read(2, uint32(size)), nil)
		if errno != 0 || c.errno(2) != 0 || !bytes.Equal(c.recv(size), data) {
			l.t.Errorf("%d bytes do not come back", size)
		}
		if wait := max(written.Sub(began), time.Since(written)); wait > time.Second {
			l.t.Errorf("a request of %d bytes has waited %s", size, wait)
		}
	}
}

func heap() int {
	var stats runtime.MemStats
	runtime.GC()
	runtime.GC() // a sync.Pool keeps its content for one collection
	runtime.ReadMemStats(&stats)
	return int(stats.HeapAlloc)
}

// lending opens disks as borrowers, so that a WRITE keeps its buffer until its reply is sent.
type lending struct{ nbd.Exports }

type borrower struct{ nbd.Device }

func (e lending) Open(ctx context.Context, name string) (nbd.Device, error) {
	d, err := e.Exports.Open(ctx, name)
	return borrower{d}, err
}

func (b borrower) WriteBorrowed(ctx context.Context, p []byte, off uint64, fua bool, done func(error)) {
	b.Write(ctx, p, off, fua, done)
}

// scattered opens each session in a directory of its own, so that no share keeps slow clients from taking all memory.
type scattered struct {
	nbd.Exports
	opened atomic.Int32
}

type moved struct {
	borrower
	info nbd.Info
}

func (m moved) Info() nbd.Info { return m.info }

func (e *scattered) Open(ctx context.Context, name string) (nbd.Device, error) {
	d, err := e.Exports.Open(ctx, name)
	if err != nil {
		return nil, err
	}
	info := d.Info()
	info.Name = fmt.Sprint(e.opened.Add(1), "/", name)
	return moved{borrower{d}, info}, nil
}

func scatter(_ *lab, c *nbd.Config) { c.Exports = &scattered{Exports: c.Exports} }

// Every slow client finishes in the end, and must get what it would have got alone.
func TestSlowClientsDelayNoOther(t *testing.T) {
	data := noise(largest)
	atOnce := pace{first: 2 * largest}
	stalls := func(after int) pace { return pace{after, 2 * largest, forever} }
	for name, c := range map[string]struct {
		clients, size  int
		command        wire.Command
		sends, accepts pace
		adjust         func(*lab, *nbd.Config)
	}{
		"writes that are only announced": {200, 300 << 10, wire.CmdWrite, stalls(1), atOnce, nil},
		"writes without their last byte": {24, largest, wire.CmdWrite, stalls(largest - 1), atOnce, nil},
		"writes that trickle":            {24, largest, wire.CmdWrite, pace{1, 9001, 90 * time.Millisecond}, atOnce, nil},
		"stalls in many directories":     {24, largest, wire.CmdWrite, stalls(largest - 1), atOnce, scatter},
		"trickles in many directories":   {24, largest, wire.CmdWrite, pace{1, 9001, 90 * time.Millisecond}, atOnce, scatter},
		"writes that stall under TLS":    {16, largest, wire.CmdWrite, stalls(100_000), atOnce, withTLS},
		"unread replies to writes":       {16, largest, wire.CmdWrite, atOnce, stalls(0), nil},
		"unread replies to reads":        {200, 300 << 10, wire.CmdRead, atOnce, stalls(0), nil},
		"half-read headers":              {16, largest, wire.CmdRead, atOnce, stalls(5), nil},
		"half-read data":                 {24, largest, wire.CmdRead, atOnce, stalls(300_001), nil},
		"replies that trickle":           {24, largest, wire.CmdRead, atOnce, pace{1, 9001, 90 * time.Millisecond}, nil},
		"unread replies under TLS":       {16, largest, wire.CmdRead, atOnce, stalls(100_000), withTLS},
	} {
		t.Run(name, func(t *testing.T) {
			inLab(t, c.adjust, func(l *lab) {
				payload, reply := data[:c.size], l.fill("slow", data[:c.size])
				if c.command == wire.CmdRead {
					payload = nil
				} else {
					l.fill("slow", make([]byte, c.size))
					reply = reply[:wire.SimpleSize]
				}
				before := heap()
				for range c.clients {
					client := l.open("slow")
					client.request(wire.Request{Command: c.command, Cookie: 1, Length: uint32(c.size)}, nil)
					l.clients.Go(func() {
						if err := errors.Join(c.sends.transfer(payload, client.conn.Write), c.accepts.transfer(reply, client.sink)); err != nil {
							l.t.Errorf("a slow client: %v", err)
						}
					})
				}
				l.demandPrompt()
				const connectionBytes = 250 << 10
				if grown := heap() - before; grown > labBudget+c.clients*connectionBytes {
					l.t.Errorf("the slow clients take %d KiB", grown>>10)
				}

				l.clients.Wait()
				if !bytes.Equal(l.slow.Bytes(0, uint64(c.size)), data[:c.size]) {
					l.t.Error("the disk has other data")
				}
				if slices.ContainsFunc(l.slow.Ops(), func(op nbdtest.Op) bool { return op.Length != uint64(c.size) }) {
					l.t.Error("a write has reached the disk in parts")
				}
				l.demandWholeBudget()
			})
		})
	}
}

// demandWholeBudget checks that the budget has neither shrunk nor grown.
func (l *lab) demandWholeBudget() {
	l.t.Helper()
	defer l.slow.Stall()()
	for _, c := range []struct {
		request wire.Request
		data    []byte
		want    int
	}{{read(1, largest), nil, labBudget / largest * 3 / 4}, {write(1, largest), make([]byte, largest), labBudget / largest}} {
		for range labBudget / largest {
			client := l.open("slow")
			go func() { _, _ = client.conn.Write(append(c.request.Append(nil), c.data...)) }() // not all of it is read
		}
		synctest.Wait()
		if got := len(l.slow.Arrived()); got != c.want {
			l.t.Errorf("the budget has room for %d requests, want %d", got, c.want)
		}
	}
}

// The server cannot know yet whether these clients will accept their replies.
func TestReadsAtASlowDeviceDelayNoOther(t *testing.T) {
	inLab(t, nil, func(l *lab) {
		time.AfterFunc(time.Minute, l.slow.Stall())
		for range 24 {
			l.open("slow").request(read(1, largest), nil)
		}
		l.demandPrompt()
		time.Sleep(time.Minute)
	})
}

// Once unread replies have used up a connection's allowance, its small requests count towards the budget.
func TestSmallRequestsThatStallDelayNoOther(t *testing.T) {
	inLab(t, nil, func(l *lab) {
		for range 300 {
			c := l.open("slow")
			c.request(read(1, 256<<10), nil)
			c.request(write(2, 32<<10), []byte("x"))
		}
		l.demandPrompt()
	})
}

func TestClientsThatComeAndGoDelayNoOther(t *testing.T) {
	inLab(t, scatter, func(l *lab) {
		for i := range 200 {
			c := l.open("slow")
			c.request(write(1, largest), nil)
			l.clients.Go(func() {
				_, _ = c.conn.Write([]byte("x")) // it is read when the request gets memory
				time.Sleep(time.Duration(100+i%8) * time.Millisecond)
				_ = c.conn.Close()
			})
		}
		l.demandPrompt()
	})
}

func TestPausedClientKeepsItsConnection(t *testing.T) {
	inLab(t, nil, func(l *lab) {
		c, data := l.open("slow"), noise(largest)
		for _, size := range []int{4, largest} {
			if err := (pace{27, 3 + size/2, forever}).transfer(append(write(1, uint32(size)).Append(nil), data[:size]...), c.conn.Write); err != nil {
				l.t.Fatal(err)
			}
			if errno := c.errno(1); errno != 0 {
				l.t.Error(errno)
			}
		}
	})
}

func TestAFailedReadInPiecesGivesNoWrongData(t *testing.T) {
	inLab(t, nil, func(l *lab) {
		reply := l.fill("slow", noise(largest))
		begun := l.open("slow")
		begun.request(read(1, largest), nil)
		begun.recv(100)
		unbegun := l.open("slow")
		unbegun.request(wire.Request{Command: wire.CmdFlush, Cookie: 2}, nil)
		unbegun.request(read(1, largest), nil)
		for range 8 {
			l.open("slow").request(read(1, largest), nil)
		}
		l.demandPrompt()

		l.slow.Fail(wire.ENOSPC)
		rest, err := io.ReadAll(begun.conn)
		if err != nil || len(rest) >= len(reply[100:]) || !bytes.HasPrefix(reply[100:], rest) {
			l.t.Errorf("the reply that had begun goes on with %d bytes: %v", len(rest), err)
		}
		if flush, read := unbegun.errno(2), unbegun.errno(1); flush != 0 || read != wire.ENOSPC {
			l.t.Errorf("FLUSH: %v, READ: %v", flush, read)
		}
		l.slow.Fail(nil)
		unbegun.alive()
	})
}

// The client is prompt. Its READs find no memory because those of others are at a slow device.
func TestAReadInPiecesIsSentInChunks(t *testing.T) {
	var reads atomic.Int32
	var badBlock atomic.Bool
	faulty := func(_ *lab, c *nbd.Config) {
		c.Exports = checkedReads{c.Exports, func(end uint64) error {
			reads.Add(1)
			time.Sleep(time.Millisecond)
			if badBlock.Load() && end == largest {
				return wire.EIO
			}
			return nil
		}}
	}
	inLab(t, faulty, func(l *lab) {
		data := noise(largest)
		l.fill("other", data)
		defer l.slow.Stall()()
		for range labBudget / largest * 3 / 4 {
			l.open("slow").request(read(1, largest), nil)
		}
		time.Sleep(time.Second)
		c := l.dial(1).hello()
		c.expect(wire.RepAck, wire.OptStructuredReply, nil)
		c.expect(wire.RepAck, wire.OptGo, export("other"))
		// rest takes the chunks of a READ from an offset on. It returns the last one, and where the data has ended.
		rest := func(off int) (last chunk, end int) {
			for !last.done {
				if last = c.chunk(1); last.kind != wire.ChunkOffsetData {
					break
				}
				if binary.BigEndian.Uint64(last.payload) != uint64(off) || !bytes.HasPrefix(data[off:], last.payload[8:]) {
					l.t.Fatalf("wrong data at %d", off)
				}
				off += len(last.payload) - 8
			}
			return last, off
		}

		reads.Store(0)
		c.request(read(1, largest), nil)
		c.request(wire.Request{Command: wire.CmdFlush, Cookie: 2}, nil)
		first := c.chunk(1)
		if first.done {
			l.t.Fatal("FLUSH waits for the whole READ")
		}
		c.errno(2)
		if _, end := rest(len(first.payload) - 8); end != largest || reads.Load() > 6 {
			l.t.Errorf("%d bytes have come in %d pieces", end, reads.Load())
		}

		c.request(wire.Request{Command: wire.CmdRead, Flags: wire.CmdFlagDF, Cookie: 1, Length: largest}, nil)
		if whole := c.chunk(1); !whole.done || !bytes.Equal(whole.payload[8:], data) {
			l.t.Error("a READ with DF does not get its data in one chunk")
		}

		badBlock.Store(true)
		c.request(read(1, largest), nil)
		if last, _ := rest(0); !last.done || last.kind != wire.ChunkError || wire.Errno(binary.BigEndian.Uint32(last.payload)) != wire.EIO {
			l.t.Errorf("a bad block gives a chunk of type %d", last.kind)
		}
		c.alive()
	})
}

// checkedReads calls check with the end of each read, which fails if check does.
type checkedReads struct {
	nbd.Exports
	check func(end uint64) error
}

type checkedDevice struct {
	nbd.Device
	check func(end uint64) error
}

func (e checkedReads) Open(ctx context.Context, name string) (nbd.Device, error) {
	d, err := e.Exports.Open(ctx, name)
	return checkedDevice{d, e.check}, err
}

func (d checkedDevice) ReadAt(ctx context.Context, p []byte, off uint64) error {
	if err := d.check(off + uint64(len(p))); err != nil {
		return err
	}
	return d.Device.ReadAt(ctx, p, off)
}

// A slow client's replies lose their data before or after their header is sent, and again within a later chunk.
func TestChunksSurviveTheLossOfTheirMemory(t *testing.T) {
	inLab(t, nil, func(l *lab) {
		data := noise(largest)
		l.fill("slow", data)
		for i := range 16 {
			c := l.dial(1).hello()
			c.expect(wire.RepAck, wire.OptStructuredReply, nil)
			c.expect(wire.RepAck, wire.OptGo, export("slow"))
			c.request(read(1, largest), nil)
			l.clients.Go(func() {
				time.Sleep(time.Duration(i%2) * time.Second)
				var got []byte
				for done := false; !done; {
					header := c.recv(wire.StructuredSize + 8)
					done = header[5]&wire.ChunkDone != 0
					if off := binary.BigEndian.Uint64(header[wire.StructuredSize:]); off != uint64(len(got)) {
						l.t.Errorf("a chunk at %d follows %d bytes", off, len(got))
						return
					}
					time.Sleep(time.Second)
					got = append(got, c.recv(int(binary.BigEndian.Uint32(header[16:]))-8)...)
				}
				if !bytes.Equal(got, data) {
					l.t.Error("wrong data")
				}
			})
		}
		for range 40 { // requests that wait keep the budget reclaiming
			c := l.open("slow")
			c.request(read(1, largest), nil)
			defer c.conn.Close()
			time.Sleep(150 * time.Millisecond)
		}
		l.clients.Wait()
	})
}

func TestOneDirectoryCannotFillTheSpool(t *testing.T) {
	inLab(t, nil, func(l *lab) {
		var sent atomic.Int64
		data := make([]byte, largest/2)
		for range 100 {
			c := l.open("slow")
			c.request(write(1, largest), nil)
			defer c.conn.Close()
			go func() {
				for part := range slices.Chunk(data, 32<<10) {
					n, _ := c.conn.Write(part) // not all of it is read
					sent.Add(int64(n))
				}
			}()
		}
		time.Sleep(time.Second)
		l.demandPrompt()
		if got := sent.Load(); got > 40*largest { // 32 in the spool, and some in memory
			l.t.Errorf("the server has taken %d KiB", got>>10)
		}
	})
}

func TestWithoutSpaceForTheSpool(t *testing.T) {
	const total = 100 << 30 // its reserve is 1 GiB
	for name, appends := range map[string]int{"from the start": 0, "after a while": 12} {
		t.Run(name, func(t *testing.T) {
			var mu sync.Mutex
			fills := func(_ *lab, c *nbd.Config) {
				c.Spool.Free = func(string) (uint64, uint64, error) {
					mu.Lock()
					defer mu.Unlock()
					appends--
					if appends < 0 {
						return 1 << 30, total, nil
					}
					return total, total, nil
				}
			}
			inLab(t, fills, func(l *lab) {
				data, stalled := noise(largest), l.open("slow")
				stalled.request(write(1, largest), data[:1000])
				synctest.Wait() // until it has memory
				for range 12 {
					c := l.open("slow")
					c.request(write(1, largest), nil)
					l.clients.Go(func() {
						err := pace{100_000, 100_000, time.Second}.transfer(data, c.conn.Write)
						if _, replyErr := c.sink(wire.AppendSimple(nil, 0, 1)); err != nil || replyErr != nil {
							l.t.Errorf("a slow client: %v, %v", err, replyErr)
						}
						if !bytes.Equal(l.slow.Bytes(0, largest), data) {
							l.t.Error("the disk has other data")
						}
					})
				}
				for range 5 {
					l.demandPrompt()
					time.Sleep(time.Second)
				}
				l.clients.Wait()
				if name == "from the start" {
					stalled.gone()
					l.demandWholeBudget()
				}
			})
		})
	}
}

func TestUnreadExtentsTakeLittleMemory(t *testing.T) {
	many := make([]nbd.Extent, 1<<16)
	for i := range many {
		many[i] = nbd.Extent{Length: 1, Hole: i%2 == 0}
	}
	fragmented := func(_ *lab, c *nbd.Config) { c.Exports = &odd{nbdtest.NewExports(newDisk()), many} }
	inLab(t, fragmented, func(l *lab) {
		c := l.dial(1).hello()
		c.expect(wire.RepAck, wire.OptStructuredReply, nil)
		c.expect(wire.RepAck, wire.OptSetMetaContext, queries("disk", wire.BaseAllocation))
		c.expect(wire.RepAck, wire.OptGo, export("disk"))
		before := heap()
		status := wire.Request{Command: wire.CmdBlockStatus, Cookie: 1, Length: diskSize}
		for range 32 {
			c.request(status, nil)
		}
		synctest.Wait()
		if grown := heap() - before; grown > 2<<20 {
			l.t.Errorf("the replies take %d KiB", grown>>10)
		}
		for range 32 {
			c.chunk(1)
		}
		synctest.Wait()
		c.request(status, nil)
		if got := len(descriptors(l.t, c.chunk(1))); got != len(many) {
			l.t.Errorf("a client that has read its replies gets %d extents", got)
		}
	})
}

func TestAFloodOfHandshakesEvictsOnlyItsOwn(t *testing.T) {
	few := func(_ *lab, c *nbd.Config) { c.Limits.Handshakes = 8 }
	inLab(t, few, func(l *lab) {
		honest := l.dial(1).hello()
		for range 300 {
			l.dial(2)
		}
		honest.expect(wire.RepAck, wire.OptGo, export("other"))
		honest.alive()
	})
}

func TestOneDirectoryCannotTakeAllConnections(t *testing.T) {
	limited := func(_ *lab, c *nbd.Config) {
		disks := []*nbdtest.Disk{named("p/b/vda")}
		for i := range 40 {
			disks = append(disks, nbdtest.NewDisk(nbd.Info{Name: fmt.Sprint("p/a/vda@", i), Size: 4096}))
		}
		c.Exports = nbdtest.NewExports(disks...)
		c.Limits.Connections = 100
	}
	inLab(t, limited, func(l *lab) {
		// take opens an export until it is refused.
		take := func(name string) (taken []*raw) {
			for {
				c := l.dial(1).hello()
				if c.option(wire.OptGo, export(name))[0].kind == wire.RepErrPolicy {
					return taken
				}
				taken = append(taken, c)
			}
		}
		first := take("p/a/vda@0")
		if second := take("p/a/vda@1"); len(first) != 50 || len(second) != 8 {
			l.t.Errorf("two exports of a directory get %d and %d connections", len(first), len(second))
		}
		for i := range 40 {
			take(fmt.Sprint("p/a/vda@", i))
		}
		l.open("p/b/vda").alive()

		for _, c := range first {
			_ = c.conn.Close()
		}
		synctest.Wait()
		l.open("p/a/vda@0").alive()
	})
}
