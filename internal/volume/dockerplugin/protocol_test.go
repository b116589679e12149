package dockerplugin

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/device"
	"tidemark/internal/volume"
)

// served is a plugin that cannot reach its site, and its listener.
type served struct {
	net.Listener
	stop   func()
	closed chan struct{}
}

func (s served) Close() error {
	defer close(s.closed)
	return s.Listener.Close()
}

func serve(t *testing.T, connect func() error) served {
	p, err := New(Config{
		Pool: "v", Folder: t.TempDir(), Devices: device.Remote{Socket: t.TempDir() + "/none"}, Log: slog.New(slog.DiscardHandler),
		Connect: func() (*volume.Site, error) { return nil, connect() },
	})
	l, listenErr := net.Listen("tcp", "127.0.0.1:0")
	if err := errors.Join(err, listenErr); err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(t.Context())
	s := served{l, stop, make(chan struct{})}
	var running sync.WaitGroup
	running.Go(func() { p.serveRequests(ctx, s) })
	t.Cleanup(running.Wait)
	return s
}

// ask returns the body of the reply, or "" if there is none.
func (s served) ask(method, body string) string {
	answer, err := http.Post("http://"+s.Addr().String()+"/VolumeDriver."+method, "", strings.NewReader(body))
	if err != nil {
		return ""
	}
	defer answer.Body.Close()
	text, _ := io.ReadAll(answer.Body)
	return string(text)
}

func TestGetRepliesOnlyWithWhatIsKnown(t *testing.T) {
	s := serve(t, func() error { return fault.New(fault.NotFound, "there is no such context") })
	for _, c := range []struct {
		method, body string
		replies      bool
	}{
		{"Get", `{"Name":"db"}`, false},
		{"Get", `{"Name":"d`, false},
		{"Get", "", false},
		{"Remove", "", false},
		{"Unmount", "", false},
		{"Get", `{"Name":"` + strings.Repeat("x", volume.NameBytesMax+1) + `"}`, true},
		{"Remove", `{"Name":"db"}`, true},
		{"List", "", true},
		{"Capabilities", "", true},
	} {
		if got := s.ask(c.method, c.body); (got != "") != c.replies {
			t.Errorf("%s %.20q: the reply is %q", c.method, c.body, got)
		}
	}
}

func TestGetWaitsDuringAnOutage(t *testing.T) {
	var attempts atomic.Int32
	s := serve(t, func() error {
		if attempts.Add(1) == 1 {
			return fault.New(fault.Timeout, "away")
		}
		return fault.New(fault.Denied, "refused")
	})
	if got := s.ask("Get", `{"Name":"db"}`); got != "" || attempts.Load() != 2 {
		t.Errorf("after %d attempts the reply is %q", attempts.Load(), got)
	}
}

func TestRunningRequestsFinishBeforeThePluginExits(t *testing.T) {
	started := make(chan served, 1)
	s := serve(t, func() error {
		s := <-started
		s.stop()
		<-s.closed
		return errors.New("finished")
	})
	started <- s
	if got := s.ask("Create", `{"Name":"db"}`); !strings.Contains(got, "finished") {
		t.Errorf("the reply is %q", got)
	}
}

// noDevices is a host on which nothing is mapped.
type noDevices struct{ device.Mapper }

func (noDevices) List(context.Context) ([]device.Device, error) { return nil, nil }
func (noDevices) Unmap(context.Context, string) error           { return nil }

func TestFirstSweepLetsAContainerStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, err := New(Config{Pool: "v", Folder: t.TempDir(), Devices: noDevices{}, Log: slog.New(slog.DiscardHandler)})
		folder := p.folderOf("v/volumes/db/disk")
		if err := errors.Join(err, os.Mkdir(folder, 0o700)); err != nil {
			t.Fatal(err)
		}
		go p.keepSweeping(t.Context())
		for _, kept := range []bool{true, false} {
			time.Sleep(2 * time.Second)
			if _, err := os.Stat(folder); (err == nil) != kept {
				t.Errorf("the volume is kept: %t, want %t", err == nil, kept)
			}
		}
	})
}
