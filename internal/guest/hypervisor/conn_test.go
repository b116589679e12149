package hypervisor

import (
	"context"
	"errors"
	"net"
	"net/url"
	"testing"
	"time"

	"github.com/digitalocean/go-libvirt"
	"github.com/digitalocean/go-libvirt/socket/dialers"
)

func TestConnectToASilentHost(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	uri := "qemu+tcp://" + listener.Addr().String() + "/system"
	if _, err := (Timeouts{Answer: time.Millisecond}).Connect(t.Context(), uri); !errors.Is(err, ErrUnreachable) {
		t.Error(err)
	}
}

func TestCallsToASilentHost(t *testing.T) {
	ours, theirs := net.Pipe()
	defer theirs.Close()
	c := &Conn{rpc: libvirt.NewWithDialer(dialers.NewAlreadyConnected(ours)), uri: new(url.URL), timeouts: Timeouts{Answer: time.Millisecond, Call: time.Hour}}
	go func() { _ = c.rpc.Connect() }()
	if _, err := theirs.Read(make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Domains(t.Context()); !errors.Is(err, ErrUnreachable) {
		t.Error(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
	defer cancel()
	c.timeouts.Answer = time.Hour
	if _, err := c.Domains(ctx); !errors.Is(err, context.DeadlineExceeded) {
		t.Error(err)
	}
}

func TestParseURI(t *testing.T) {
	for uri, want := range map[string]bool{" qemu:///system\r\n": true, "qemu+ssh://root@localhost/system": true, "localhost": false, "qemu://localhost": false} {
		if _, err := ParseURI(uri); (err == nil) != want {
			t.Errorf("%q: %v", uri, err)
		}
	}
}
