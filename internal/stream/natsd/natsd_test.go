package natsd

import (
	"context"
	"encoding/binary"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"tidemark/events"
	"tidemark/internal/auth/grants"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/stream/natsd/jsfile"
)

const (
	testStream  = "JOURNAL_test"
	testSubject = "test.entries"
)

func config(dir string) Config {
	return Config{Name: "test", Dir: dir, Listen: "127.0.0.1:0", Sync: SyncFiles, Log: slog.New(slog.DiscardHandler)}
}

func start(t testing.TB, cfg Config) *Server {
	t.Helper()
	s, err := Start(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.Stop)
	return s
}

// patient lets a connection wait for a server on a busy machine.
func patient() nats.Option { return nats.Timeout(time.Minute) }

// client is a connection to a server with its one stream.
type client struct {
	t      testing.TB
	nc     *nats.Conn
	js     jetstream.JetStream
	stream jetstream.Stream
}

func connect(t testing.TB, s *Server) *client {
	t.Helper()
	nc, err := nats.Connect("", s.InProcess(), patient())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	js, err := jetstream.New(nc)
	if err != nil {
		t.Fatal(err)
	}
	stream, err := js.CreateOrUpdateStream(t.Context(), streamConfig())
	if err != nil {
		t.Fatal(err)
	}
	return &client{t, nc, js, stream}
}

// streamConfig is that of a journal; see package bus.
func streamConfig() jetstream.StreamConfig {
	return jetstream.StreamConfig{
		Name: testStream, Subjects: []string{testSubject}, MaxBytes: 1 << 30, Discard: jetstream.DiscardNew, AllowDirect: true,
	}
}

// payload is the content of the message with a number: told by the number alone.
func payload(number uint64) []byte {
	rng := rand.New(rand.NewPCG(number, 1))
	size := 1 << rng.IntN(20) // 1 B to 512 KiB
	data := make([]byte, max(8, size/2+rng.IntN(size/2+1)))
	for i := 0; i+8 <= len(data); i += 8 {
		binary.LittleEndian.PutUint64(data[i:], rng.Uint64())
	}
	if number%16 == 0 {
		data = data[:1+number%8]
	}
	return data
}

// publish appends the message with a number.
func (c *client) publish(number uint64) int {
	c.t.Helper()
	data := payload(number)
	ack, err := c.js.Publish(c.t.Context(), testSubject, data)
	if err != nil {
		c.t.Fatal(err)
	}
	if ack.Sequence != number {
		c.t.Fatalf("message %d got sequence %d", number, ack.Sequence)
	}
	return len(data)
}

// publishBytes appends messages from a number on until they hold so many bytes; it
// returns the last number.
func (c *client) publishBytes(number uint64, n int) uint64 {
	c.t.Helper()
	for {
		n -= c.publish(number)
		if n <= 0 {
			return number
		}
		number++
	}
}

// mustHold demands that the messages between two numbers are there, byte for byte.
func (c *client) mustHold(from, to uint64) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), 2*time.Minute)
	defer cancel()
	for number := from; number <= to; number++ {
		m, err := c.stream.GetMsg(ctx, number)
		if err != nil {
			c.t.Fatalf("message %d of %d to %d: %v", number, from, to, err)
		}
		if string(m.Data) != string(payload(number)) {
			c.t.Fatalf("message %d has another content", number)
		}
	}
}

func (c *client) last() uint64 {
	c.t.Helper()
	info, err := c.stream.Info(c.t.Context())
	if err != nil {
		c.t.Fatal(err)
	}
	return info.State.LastSeq
}

func TestRestartKeepsEverything(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	s := start(t, config(dir))
	c := connect(t, s)
	last := c.publishBytes(1, 1<<20)
	c.nc.Close()
	s.Stop()
	again := start(t, config(dir))
	c = connect(t, again)
	if got := c.last(); got != last {
		t.Fatalf("%d messages after the restart, %d before", got, last)
	}
	c.mustHold(1, last)
	c.publish(last + 1)
	if err := again.Healthy(); err != nil {
		t.Errorf("healthy: %v", err)
	}
	if err := again.Sync(t.Context(), testStream); err != nil {
		t.Error(err)
	}
	again.Stop()
	if again.Healthy() == nil {
		t.Error("a stopped server calls itself healthy")
	}
}

func TestModes(t *testing.T) {
	t.Parallel()
	for _, mode := range []SyncMode{SyncFiles, SyncAlways, SyncNever} {
		t.Run(string(mode), func(t *testing.T) {
			cfg := config(t.TempDir())
			cfg.Sync = mode
			s := start(t, cfg)
			c := connect(t, s)
			c.publish(1)
			if s.SyncMode() != mode {
				t.Errorf("mode %s", s.SyncMode())
			}
			if err := s.Sync(t.Context(), testStream); err != nil {
				t.Error(err)
			}
			if err := s.Trimmed(t.Context(), testStream); err != nil {
				t.Error(err)
			}
		})
	}
}

func TestRefusedStarts(t *testing.T) {
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := Start(ended, config(t.TempDir())); err == nil {
		t.Error("started for a caller that was gone")
	}
	for _, address := range []string{"", "localhost", "127.0.0.1:x", "127.0.0.1:70000", "127.0.0.1:-1"} {
		cfg := config(t.TempDir())
		cfg.Listen = address
		if _, err := Start(t.Context(), cfg); err == nil {
			t.Errorf("listens on %q", address)
		}
	}
}

// TestHandlers asks a server over the network to sync.
func TestHandlers(t *testing.T) {
	t.Parallel()
	s := start(t, config(t.TempDir()))
	c := connect(t, s)
	c.publish(1)
	stop, err := rpc.Serve(t.Context(), c.nc, slog.New(slog.DiscardHandler), s.Handlers("")...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(stop)
	d := watch(t, s)
	call := func(r api.LogSyncRequest) error {
		return api.LogSync.Do(t.Context(), api.ToSite(c.nc), r)
	}
	for _, trimmed := range []bool{false, true} {
		if err := call(api.LogSyncRequest{Stream: testStream, Trimmed: trimmed}); err != nil || len(d.taken()) == 0 {
			t.Errorf("trimmed %v: %v", trimmed, err)
		}
	}
	for _, stream := range []string{"", "..", "../..", "a/b", `a\b`, "*", "a\x00"} {
		if err := call(api.LogSyncRequest{Stream: stream}); fault.CodeOf(err) != fault.Usage {
			t.Errorf("stream %q: %v", stream, err)
		}
	}
	if err := call(api.LogSyncRequest{Stream: "NONE"}); err == nil || len(d.taken()) != 0 {
		t.Errorf("a stream that is not there: %v", err)
	}
	info, err := api.LogInfo.Call(t.Context(), api.ToSite(c.nc), api.Nothing{})
	if err != nil || info.Sync != "files" {
		t.Errorf("info: %+v, %v", info, err)
	}
}

func TestStoppedServerLogsNothingMore(t *testing.T) {
	t.Parallel()
	var log strings.Builder
	cfg := config(t.TempDir())
	cfg.Log = slog.New(slog.NewTextHandler(&log, nil))
	s := start(t, cfg)
	s.srv().Warnf("in time")
	s.Stop()
	s.srv().Warnf("too late")
	if said := log.String(); !strings.Contains(said, "in time") || strings.Contains(said, "too late") {
		t.Errorf("the log says:\n%s", said)
	}
}

// TestHealthOfLostStream: a stream that could not be recovered would not be after another
// restart either, which would only take the others away for a while.
func TestHealthOfLostStream(t *testing.T) {
	t.Parallel()
	cfg := config(t.TempDir())
	s := start(t, cfg)
	connect(t, s).publish(1)
	s.Stop()
	if err := os.WriteFile(filepath.Join(jsfile.StreamsFolder(s.cfg.Dir), testStream, "meta.inf"), []byte("damaged"), 0o600); err != nil {
		t.Fatal(err)
	}
	again := start(t, cfg)
	if err := again.Healthy(); err != nil {
		t.Errorf("it wants to be restarted: %v", err)
	}
	if !again.lost[testStream] {
		t.Error("the stream was recovered: this test shows nothing")
	}
	// What is lost from now on a restart may bring back.
	if err := os.Mkdir(filepath.Join(jsfile.StreamsFolder(s.cfg.Dir), "LATER"), 0o700); err != nil {
		t.Fatal(err)
	}
	if again.Healthy() == nil {
		t.Error("a stream was lost while the server ran, and it calls itself healthy")
	}
}

// BenchmarkAnotherDirectory shares one more of many directories with a peer that has a
// connection for each of some.
func BenchmarkAnotherDirectory(b *testing.B) {
	const directories, connections = 1000, 50
	cfg := config(b.TempDir())
	cfg.Auth = true
	s := start(b, cfg)
	key := newKey(b)
	guests := grants.NewPeerUsers("east")
	share := func(facts ...events.Fact) {
		for _, f := range facts {
			guests.Evolve(f)
		}
		users, _ := guests.Users(1)
		if err := s.SetUsers(users); err != nil {
			b.Fatal(err)
		}
	}
	another := func(i int) events.Fact {
		return &events.DirectoryCreated{Directory: events.DirectoryID(fmt.Sprintf("%016x", i)), Pool: "vms", Path: fmt.Sprintf("/d%d", i)}
	}
	facts := []events.Fact{
		&events.PoolCreated{Pool: "vms"}, &events.MirrorEnabled{Pool: "vms"},
		&events.PeerAdded{Pool: "vms", Peer: "w", Key: key.Public(), Direction: events.ReceiveAndSend},
	}
	for i := range directories {
		facts = append(facts, another(i))
	}
	share(facts...)
	for range connections {
		if _, err := visit(b, s, key, nats.Name(grants.ConnectionFor("replayer", "vms/d1"))); err != nil {
			b.Fatal(err)
		}
	}
	begun := time.Now()
	n := directories
	for b.Loop() { // one more each time
		n++
		share(another(n))
	}
	b.ReportMetric(float64(time.Since(begun).Milliseconds())/float64(b.N), "ms/change")
	if got := len(s.auth.conns); got != connections {
		b.Errorf("%d connections are left", got)
	}
}
