package natsd

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os/user"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/internal/auth/localusers"
	"tidemark/internal/harness/freeport"
	"tidemark/internal/harness/otheruser"
)

// converse sends a text and a PING, and returns what the server says up to its PONG, or until it closes the connection.
func converse(t *testing.T, d *net.Dialer, address, text string) string {
	t.Helper()
	conn := must(d.Dial("tcp", address))(t)
	defer conn.Close()
	if _, err := io.WriteString(conn, text+"\r\nPING\r\n"); err != nil || conn.SetDeadline(time.Now().Add(time.Minute)) != nil {
		t.Fatal(err)
	}
	var said string
	for buffer := make([]byte, 4096); !strings.Contains(said, "PONG"); {
		n, err := conn.Read(buffer)
		said += string(buffer[:n])
		if err != nil {
			break
		}
	}
	return said
}

func TestOtherUsersAreRefusedWithoutKeys(t *testing.T) {
	t.Parallel()
	other := otheruser.Dialer(t)
	for name, rule := range map[string]localusers.Rule{
		"default": {}, "another group": {Groups: []user.Group{{Gid: "0"}}},
		"admitted group": {Groups: []user.Group{{Gid: otheruser.Group}}}, "admitted all": {All: true},
	} {
		route := must(freeport.Reserve(t.Context()))(t)
		s := must(run(t.Context(), Config{
			Name: "n1", Dir: t.TempDir(), Listen: "127.0.0.1:0", Log: slog.New(slog.DiscardHandler), LocalUsers: rule,
			Cluster: &Cluster{Name: "east", Listen: route}, noJetStream: true,
		}))(t)
		t.Cleanup(s.Stop)
		if !s.srv().ReadyForConnections(time.Minute) {
			t.Fatal("the server does not listen")
		}

		for address, connect := range map[string]string{
			s.address: `CONNECT {"verbose":false}`,
			route:     fmt.Sprintf(`CONNECT {"name":"n2","cluster":%q}`, clusterName("east")),
		} {
			if said := converse(t, new(net.Dialer), address, connect); !strings.Contains(said, "PONG") {
				t.Errorf("%s: the server's own user hears %s", name, said)
			}
			said := converse(t, other, address, connect)
			refused := !strings.Contains(said, "PONG") && strings.Contains(said, otheruser.Named) && strings.Contains(said, "--allow-group")
			if refused == strings.HasPrefix(name, "admitted") {
				t.Errorf("%s: after %s, the other user hears %s", name, connect, said)
			}
			// Nothing gets past the check by leaving out CONNECT.
			if said := converse(t, other, address, "PING"); strings.Contains(said, "PONG") {
				t.Errorf("%s: without CONNECT, the other user hears %s", name, said)
			}
		}
	}
}

// This fails if the NATS server renames the fields that socketOf reads. It needs no root.
func TestOwnUserNeedsNoCredentials(t *testing.T) {
	t.Parallel()
	s := must(run(t.Context(), Config{Name: "n1", Dir: t.TempDir(), Listen: "127.0.0.1:0", Log: slog.New(slog.DiscardHandler), noJetStream: true}))(t)
	t.Cleanup(s.Stop)
	nc := must(nats.Connect(s.URL()))(t)
	defer nc.Close()
	if nc.AuthRequired() {
		t.Error("the server says that it requires credentials")
	}
	strict := s.cfg
	strict.LocalUsers.Except = func(net.Conn) error { return errors.New("it is a qemu") }
	other := must(run(t.Context(), strict))(t)
	t.Cleanup(other.Stop)
	if _, err := nats.Connect(other.URL()); !strings.Contains(fmt.Sprint(err), "it is a qemu") {
		t.Errorf("an excepted client: %v", err)
	}
	if _, err := nats.Connect(s.URL(), nats.UserInfo("a", "b")); !errors.Is(err, nats.ErrAuthorization) {
		t.Errorf("with the credentials of another server: %v", err)
	}
}

// Another user listens at the address of a stopped node, and the node that runs dials it.
func TestOtherUsersListenerGetsNoRoute(t *testing.T) {
	t.Parallel()
	otheruser.Need(t)
	for _, admitted := range []bool{false, true} {
		l := must(net.Listen("tcp", "127.0.0.1:0"))(t)
		defer l.Close()
		cfg := Config{
			Name: "n1", Dir: t.TempDir(), Listen: "127.0.0.1:0", Log: slog.New(slog.DiscardHandler), noJetStream: true,
			Cluster: &Cluster{Name: "east", Listen: must(freeport.Reserve(t.Context()))(t), Routes: []string{l.Addr().String()}},
		}
		if admitted {
			cfg.LocalUsers.Groups = []user.Group{{Gid: otheruser.Group}}
		}
		t.Cleanup(must(run(t.Context(), cfg))(t).Stop)

		var heard string
		for range 2 { // it dials again if this test is late
			conn := otheruser.Accept(t, l)
			defer conn.Close()
			if heard, _ = bufio.NewReader(conn).ReadString(' '); heard != "" {
				break
			}
		}
		if (heard == "CONNECT ") != admitted {
			t.Errorf("admitted: %t; the listener hears %q", admitted, heard)
		}
	}
}
