package bus

import (
	"bufio"
	"io"
	"log/slog"
	"net"
	"strings"
	"testing"

	"tidemark/internal/stream/natsd"
)

// TestReachWhileUsersAreRead: a server that refuses somebody once, or hangs up, as it does while it reads
// its list of users anew, is reached all the same.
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

// firstTurnedAway leads to a server, but for the first who comes: that one hears only these words.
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
