package bus

import (
	"bufio"
	"io"
	"log/slog"
	"math"
	"net"
	"runtime"
	"strings"
	"testing"
	"time"
	"weak"

	"github.com/nats-io/nats.go/jetstream"

	"tidemark/internal/stream/natsd"
)

func TestVouched(t *testing.T) {
	t.Parallel()
	const lately, long, never = time.Millisecond, 2 * time.Second, 0
	for name, c := range map[string]struct {
		replicas int
		leader   string
		others   map[string]time.Duration
		want     bool
	}{
		"one replica":            {1, "n1", nil, true},
		"all follow":             {3, "n1", map[string]time.Duration{"n2": lately, "n3": lately}, true},
		"one is away":            {3, "n1", map[string]time.Duration{"n2": long, "n3": lately}, true},
		"a dead one is replaced": {3, "n1", map[string]time.Duration{"n2": long, "n3": lately, "n4": never}, true},
		"cut off":                {3, "n1", map[string]time.Duration{"n2": long, "n3": long}, false},
		"never heard of them":    {3, "n1", map[string]time.Duration{"n2": never, "n3": never}, false},
		"no leader":              {3, "", map[string]time.Duration{"n2": lately, "n3": lately}, false},
		"a follower answers":     {3, "n2", map[string]time.Duration{"n2": lately, "n3": lately}, false},
	} {
		info := &jetstream.StreamInfo{Config: jetstream.StreamConfig{Replicas: c.replicas}, Cluster: &jetstream.ClusterInfo{Leader: c.leader}}
		for other, active := range c.others {
			info.Cluster.Replicas = append(info.Cluster.Replicas, &jetstream.PeerInfo{Name: other, Active: active})
		}
		if got := fromCurrentLeader(info); got != c.want {
			t.Errorf("%s: %v", name, got)
		}
	}
}

func TestRoomOfAnAccount(t *testing.T) {
	t.Parallel()
	limited := jetstream.Tier{Store: 300, Limits: jetstream.AccountLimits{MaxStore: 900}}
	for name, c := range map[string]struct {
		account  jetstream.AccountInfo
		replicas int
		free     uint64
	}{
		"no limit":       {jetstream.AccountInfo{Limits: jetstream.AccountLimits{MaxStore: -1}}, 3, math.MaxInt64},
		"one replica":    {jetstream.AccountInfo{Tier: limited}, 1, 600},
		"three replicas": {jetstream.AccountInfo{Tier: limited}, 3, 200},
		"their own tier": {jetstream.AccountInfo{Tiers: map[string]jetstream.Tier{"R3": limited}}, 3, 800},
	} {
		if free, _ := accountSpace(&c.account, c.replicas); free != c.free {
			t.Errorf("%s: %d free, want %d", name, free, c.free)
		}
	}
}

// TestReachWhileUsersAreRead: Reach succeeds if a server refuses or closes one connection, as it does while it reloads
// its users.
func TestReachWhileUsersAreRead(t *testing.T) {
	t.Parallel()
	s, err := natsd.Start(t.Context(), natsd.Config{Dir: t.TempDir(), Listen: "127.0.0.1:0", Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Stop()
	for how, words := range map[string]string{"refused": "-ERR 'Authorization Violation'\r\n", "hung up": ""} {
		t.Run(how, func(t *testing.T) {
			door := firstTurnedAway(t, strings.TrimPrefix(s.URL(), "nats://"), words)
			b, err := Connect(Config{Name: "late", URL: "nats://" + door, Log: slog.New(slog.DiscardHandler)})
			if err != nil {
				t.Fatal(err)
			}
			b.Close()
		})
	}
}

// firstTurnedAway is a proxy to a server, except that the first client receives only the given text.
func firstTurnedAway(t *testing.T, address, words string) string {
	t.Helper()
	door, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = door.Close() })
	go func() {
		for first := true; ; first = false {
			c, err := door.Accept()
			if err != nil {
				return
			}
			if first {
				_, _ = io.WriteString(c, "INFO {\"max_payload\":1048576}\r\n")
				_, _ = bufio.NewReader(c).ReadString('\n')
				_, _ = io.WriteString(c, words)
				_ = c.Close()
				continue
			}
			server, err := net.Dial("tcp", address)
			if err != nil {
				return
			}
			go func() { _, _ = io.Copy(server, c) }()
			go func() { _, _ = io.Copy(c, server) }()
		}
	}()
	return door.Addr().String()
}

// What the server has said before a limit was set, or while that was under way, does not bring the former
// one back.
func TestFormerLimitIsNotNoted(t *testing.T) {
	for _, c := range []struct {
		name         string
		asked, sized uint64 // when the server was asked, and when it has answered
		given        uint64
		want         uint64
	}{
		{"nothing was set", 2, 2, 64, 100},
		{"it was set meanwhile", 0, 2, 64, 64},
		{"it is being set", 3, 3, 64, 64},
		{"it has begun to be set", 2, 3, 64, 64},
		{"the server has more than holds here", 2, 2, 100, 64},
	} {
		l := &Log{limitVersion: c.sized, serverLimit: c.given}
		l.limit.Store(64)
		l.cacheState(State{MaxBytes: 100}, c.asked)
		if _, got := l.Size(); got != c.want {
			t.Errorf("%s: the limit is %d, want %d", c.name, got, c.want)
		}
	}
}

func TestIdleConnectionKeepsNoBuffers(t *testing.T) {
	t.Parallel()
	client, server := net.Pipe()
	go func() { _, _ = io.Copy(io.Discard, server) }()
	go func() {
		_, _ = io.WriteString(server, "INFO {}\r\nPONG\r\nMSG inbox 1 22\r\n"+`{"stream":"S","seq":1}`+"\r\n")
	}()
	d := &direct{dial: func() (net.Conn, error) { return client, nil }, stream: "S", newInbox: func() string { return "inbox" }}
	if err := d.append(t.Context(), "subject", make([]byte, 100<<10), 0); err != nil {
		t.Fatal(err)
	}
	d.mu.Lock()
	reader, out := weak.Make(d.reader), weak.Make(&d.out[0])
	d.last = time.Time{}
	d.mu.Unlock()
	d.closeIfIdle()
	runtime.GC()
	if reader.Value() != nil || out.Value() != nil {
		t.Error("a closed connection keeps its buffers")
	}
	runtime.KeepAlive(d)
}

// Nothing reads an open connection between its appends, so the server would drop it over an unread PING.
func TestOpenConnectionTakesRareAppends(t *testing.T) {
	t.Parallel()
	conn, _ := net.Pipe()
	d := &direct{dial: func() (net.Conn, error) { return conn, nil }}
	if d.chooseForAppend(1) {
		t.Error("a rare append opens a connection")
	}
	if d.conn, d.last = conn, time.Now().Add(-2*directGap); !d.chooseForAppend(1) {
		t.Error("a rare append keeps the connection open, and does not use it")
	}
}
