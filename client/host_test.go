package client_test

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"tidemark/client"
	"tidemark/internal/gateway"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/nbd"
	"tidemark/internal/nbd/wire"
	"tidemark/internal/proto/api"
	"tidemark/services/journal"
)

// host is a gateway without its NBD server.
type host struct {
	site   *site
	name   string
	config gateway.Config
	client *gateway.Client
}

func (s *site) host(name string, config gateway.Config) *host {
	s.t.Helper()
	link := newLink(s.t, s.address())
	s.users[name] = &user{link: link}
	config.Gateway, config.Name, config.Data = true, name, sitetest.Folder(s.t)
	config.Sites, config.Log = []gateway.Site{{URL: link.url}}, s.Log.With("host", name)
	h := &host{site: s, name: name, config: config}
	h.start()
	s.t.Cleanup(h.kill)
	return h
}

func (h *host) start() {
	h.site.t.Helper()
	h.site.back(h.name)
	h.open()
}

// open starts the host, and leaves its link as it is.
func (h *host) open() {
	h.site.t.Helper()
	var err error
	h.client, err = gateway.Open(h.config)
	must(h.site.t, err)
}

// stop closes the host without waiting, and returns what it says about its front logs.
func (h *host) stop() error {
	ended, end := context.WithCancel(context.Background())
	end()
	return h.client.Close(ended)
}

// kill closes no session. The owner sees the pipe end, unless the link is severed.
func (h *host) kill() { _ = h.stop() }

func (h *host) restart() {
	h.site.t.Helper()
	h.kill()
	h.start()
}

// awaitLeft returns when the host has given up its front log.
func (h *host) awaitLeft() {
	h.site.t.Helper()
	h.site.await(h.name+" leaves the directory", h.hasLeft)
}

func (h *host) hasLeft() bool {
	logs, err := os.ReadDir(filepath.Join(h.config.Data, "lines"))
	return err == nil && len(logs) == 0
}

// awaitLeftOrLoss also returns when the host reports a loss, for which it stays.
func (h *host) awaitLeftOrLoss() {
	h.site.t.Helper()
	h.site.await(h.name+" leaves or reports a loss", func() bool { return h.hasLeft() || len(h.site.known(h.name).Losses) > 0 })
}

// session is a guest's connection to an image.
type session struct {
	site   *site
	device nbd.Device
}

func (s *site) connect(exports nbd.Exports, image string) session {
	s.t.Helper()
	device, err := exports.Open(s.ctx, directory+"/"+image)
	must(s.t, err)
	return session{s, device}
}

// connect opens the image n.
func (h *host) connect() session {
	h.site.t.Helper()
	return h.site.connect(h.client.Exports(), "n")
}

func (c session) begin(cell uint64, letter byte, fua bool) <-chan error {
	done := make(chan error, 1)
	c.device.Write(c.site.ctx, bytes.Repeat([]byte{letter}, cellBytes), offsetOf(cell), fua, func(err error) { done <- err })
	return done
}

// put writes a cell, and flushes.
func (c session) put(cell uint64, letter byte) session {
	c.site.t.Helper()
	must(c.site.t, <-c.begin(cell, letter, true))
	return c
}

func (c session) read() (cells [2 * objects]byte, err error) {
	start, done := nbd.AsyncReads(c.site.ctx, c.device), make(chan error, 1)
	for i := 0; i < len(cells) && err == nil; i++ {
		if start == nil {
			err = c.device.ReadAt(c.site.ctx, cells[i:i+1], offsetOf(uint64(i)))
			continue
		}
		start(cells[i:i+1], offsetOf(uint64(i)), func(err error) { done <- err })
		err = <-done
	}
	return cells, err
}

func (c session) want(want string) session {
	c.site.t.Helper()
	if cells, err := c.read(); err != nil || strings.TrimRight(letters(cells[:]), ".") != want {
		c.site.t.Fatalf("the guest reads %q (%v), want %q", letters(cells[:]), err, want)
	}
	return c
}

func (c session) wantEIO() session {
	c.site.t.Helper()
	if cells, err := c.read(); !client.Evicted(err) || nbd.Errno(err) != wire.EIO {
		c.site.t.Fatalf("the guest reads %q (%v), want EIO", letters(cells[:]), err)
	}
	_, async := c.device.(nbd.AsyncReader) // then only its large reads take ReadAt
	if err := c.device.ReadAt(c.site.ctx, make([]byte, 1), 0); async && !client.Evicted(err) {
		c.site.t.Fatalf("ReadAt returns %v, want EIO", err)
	}
	return c
}

// disconnect ends the session as NBD_CMD_DISC does, which has no answer.
func (c session) disconnect() { _ = c.device.Close(c.site.ctx) }

// drop ends it as a broken connection does.
func (c session) drop() {
	c.device.(nbd.Abandoner).Abandon()
	c.disconnect()
}

// withImage returns a site with the image n.
func withImage(t *testing.T) *site {
	t.Helper()
	return newSite(t, brief).addImage()
}

func (s *site) addImage() *site {
	ask(s, api.ImageCreate, api.ImageCreateRequest{Image: "n", Size: objects * objectBytes})
	return s
}

func (s *site) clearImage() { ask(s, api.ClientClearImage, api.ImageRequest{Image: "n"}) }

func (s *site) handOver() string {
	return ask(s, api.ClientHandOver, api.ImageRequest{Image: "n"}).From
}

// mode returns how a client holds its one image.
func (s *site) mode(name string) string {
	for _, open := range s.known(name).Open {
		return open.Mode
	}
	return "closed"
}

func (s *site) wantMode(name, want string) {
	s.t.Helper()
	if got := s.mode(name); got != want {
		s.t.Fatalf("%s holds the image in mode %q, want %q", name, got, want)
	}
}

// soonAway has the owner take a client to be away after a time that a test can wait for.
func soonAway(to *journal.Timeouts) { to.ClientAway = 2 * time.Second }

func TestOwnerLearnsThatAGatewayAdmitsQemu(t *testing.T) {
	t.Parallel()
	s := withImage(t)
	s.host("h", gateway.Config{AdmitsQemu: func() bool { return true }}).connect()
	s.await("the status names the gateway", func() bool { return len(s.status().AdmitQemu) == 1 })
}
