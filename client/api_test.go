package client_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/pem"
	"errors"
	"io"
	"io/fs"
	"log/slog"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"testing/iotest"

	"github.com/nats-io/nats.go"

	"tidemark/client"
	"tidemark/internal/auth/grants"
	"tidemark/internal/auth/invite"
	"tidemark/internal/auth/keys"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/stream/bus"
	"tidemark/internal/stream/natsd"
)

func TestViewsKeepTheContractsOfPackageIO(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := newSite(t, endless)
	dir, content := s.user("a").dir, make([]byte, 512)
	_, _ = rand.Read(content)
	must(t, dir.Create(s.ctx, "n", 512))
	image, err := dir.Open(s.ctx, "n")
	must(t, err)
	r, w := image.ReaderAt(s.ctx), image.WriterAt(s.ctx)
	if n, err := w.WriteAt(content, 0); n != 512 || err != nil {
		t.Fatalf("wrote %d: %v", n, err)
	}
	for _, off := range []int64{-1, 511, 512, 1 << 62} {
		if n, err := w.WriteAt([]byte("ab"), off); n != 0 || !errors.Is(err, fs.ErrInvalid) {
			t.Errorf("a write at %d: %d, %v", off, n, err)
		}
	}
	// The section reaches beyond the image, so the end comes from the view.
	const tail = 480
	must(t, iotest.TestReader(struct{ io.Reader }{io.NewSectionReader(r, tail, 1<<20)}, content[tail:]))
	must(t, iotest.TestReader(io.NewSectionReader(r, tail, 512-tail), content[tail:]))
	for _, c := range []struct {
		off     int64
		size, n int
		err     error
	}{{0, 512, 512, nil}, {0, 513, 512, io.EOF}, {510, 8, 2, io.EOF}, {512, 1, 0, io.EOF}, {1 << 62, 1, 0, io.EOF}, {7, 0, 0, nil}} {
		p := make([]byte, c.size)
		if n, err := r.ReadAt(p, c.off); n != c.n || err != c.err || n > 0 && !bytes.Equal(p[:n], content[c.off:][:n]) { //nolint:errorlint // io.EOF is never wrapped
			t.Errorf("%d bytes at %d: %d, %v", c.size, c.off, n, err)
		}
	}
	if _, err := r.ReadAt(make([]byte, 1), -1); !errors.Is(err, fs.ErrInvalid) {
		t.Errorf("a negative offset: %v", err)
	}
	ended, end := context.WithCancel(s.ctx)
	end()
	if _, err := image.ReaderAt(ended).ReadAt(make([]byte, 1), 0); !errors.Is(err, context.Canceled) {
		t.Errorf("a context that has ended: %v", err)
	}
	must(t, image.Close(s.ctx))
	if _, err := r.ReadAt(make([]byte, 1), 512); !errors.Is(err, fs.ErrClosed) {
		t.Errorf("a closed image: %v", err)
	}
}

func TestErrorsMatchTheirSentinelsOnly(t *testing.T) {
	t.Parallel()
	s := newSite(t, endless)
	s.play("a create n; a open n; a create m; a view m")
	a := s.user("a")
	want := func(what string, err error, matching ...error) {
		t.Helper()
		for _, sentinel := range []error{
			fs.ErrNotExist, fs.ErrExist, fs.ErrPermission, fs.ErrClosed, fs.ErrInvalid,
			client.ErrBusy, client.ErrReadOnly, client.ErrEvicted, client.ErrNotReady, client.ErrTimeout, client.ErrInternal,
		} {
			if is := errors.Is(err, sentinel); is != errors.Is(errors.Join(matching...), sentinel) {
				t.Errorf("%s: errors.Is(%v, %v) is %v", what, err, sentinel, is)
			}
		}
	}
	view := func(name string) error {
		_, err := a.dir.OpenReadOnly(s.ctx, name)
		return err
	}
	_, sizeErr := a.dir.Size(s.ctx, "none")
	_, folderErr := client.Open(a.config)
	want("a missing image's size", sizeErr, fs.ErrNotExist)
	want("a missing image", a.dir.Remove(s.ctx, "none"), fs.ErrNotExist)
	want("a missing snapshot", view("n@none"), fs.ErrNotExist)
	want("an empty snapshot name", view("n@"), fs.ErrInvalid)
	want("two snapshot names", view("n@a@b"), fs.ErrInvalid)
	want("a second creation", a.dir.Create(s.ctx, "n", 512), fs.ErrExist)
	want("a folder in use", folderErr, client.ErrBusy)
	want("a write to a view", a.images["m"].Write(s.ctx, []byte("a"), 0), client.ErrReadOnly, fs.ErrPermission)
	ask(s, api.ClientEvict, api.ClientRequest{Client: a.ID()})
	want("an eviction", a.images["n"].Flush(s.ctx), client.ErrEvicted)
	_ = a.images["n"].Close(s.ctx)
	want("a closed image", a.images["n"].Flush(s.ctx), fs.ErrClosed)
	c := a.Client
	a.kill()
	_, err := c.Directory(s.ctx, directory)
	want("a closed client", err, fs.ErrClosed)
	want("a directory of a closed client", a.dir.Check(s.ctx), fs.ErrClosed)
}

func TestCloseMayBeRepeated(t *testing.T) {
	t.Parallel()
	s := newSite(t, endless)
	s.play("a create n; a write n 0 a")
	a := s.user("a")
	var all sync.WaitGroup
	all.Go(func() {
		var err error
		for err == nil {
			err = a.images["n"].Read(s.ctx, make([]byte, 1), 0)
		}
		if !errors.Is(err, fs.ErrClosed) {
			t.Errorf("a read during Close: %v", err)
		}
	})
	for range 4 {
		all.Go(func() {
			imageErr := a.images["n"].Close(s.ctx)
			a.dir.Close()
			if err := errors.Join(imageErr, a.Close(s.ctx)); err != nil {
				t.Error(err)
			}
			if _, err := a.Directory(s.ctx, directory); !errors.Is(err, fs.ErrClosed) {
				t.Errorf("Close has returned before the client is closed: %v", err)
			}
		})
	}
	all.Wait()
	s.revive("a")
	s.play("a read n 0 a")
}

func TestTokenHasAllThatASiteAsksFor(t *testing.T) {
	t.Parallel()
	https := httptest.NewTLSServer(nil) // for its certificate
	https.Close()
	key, err := keys.New()
	must(t, err)
	log := slog.New(slog.DiscardHandler)
	server, err := natsd.Start(t.Context(), natsd.Config{
		Name: "east", Dir: t.TempDir(), Listen: "127.0.0.1:0", Sync: natsd.SyncNever, Log: log, TLS: &tls.Config{Certificates: https.TLS.Certificates},
		Auth: true, Users: []grants.User{grants.Gateway("east").User(key.Public())},
	})
	must(t, err)
	defer server.Stop()
	policy, err := bus.Connect(bus.Config{Name: "policy", Log: log, Options: []nats.Option{server.InProcess()}})
	must(t, err)
	defer policy.Close()
	stop, err := rpc.Serve(t.Context(), policy.Conn(), log, api.DirectoryResolve.Handle(resolve))
	must(t, err)
	defer stop()

	tokenOf := func(key *keys.Key) string {
		seed, err := key.Seed()
		must(t, err)
		text, err := invite.Token{
			Site: "east", UUID: "1", Role: "gateway", Name: "program", URLs: []string{server.URL()}, Seed: invite.Secret(seed),
			Authority: string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: https.Certificate().Raw})),
		}.Encode()
		must(t, err)
		return text + "\r\n"
	}
	check := func(site client.Site) error {
		c, err := client.Open(client.Config{Data: t.TempDir(), Sites: []client.Site{site}})
		if err != nil {
			return err
		}
		defer c.Close(t.Context())
		dir, err := c.Directory(t.Context(), "vms/none")
		must(t, err)
		defer dir.Close()
		return dir.Check(t.Context())
	}
	withToken := func(text string) client.Site {
		file := filepath.Join(t.TempDir(), "token")
		must(t, os.WriteFile(file, []byte(text), 0o600))
		return client.Site{Creds: file}
	}
	token := tokenOf(key)
	if err := check(withToken(token)); !errors.Is(err, fs.ErrNotExist) || !strings.Contains(err.Error(), "vms/none") {
		t.Errorf("the site has not answered: %v", err)
	}
	if err := check(withToken(token[:len(token)/2])); !errors.Is(err, fs.ErrInvalid) || strings.Contains(err.Error(), token[20:40]) {
		t.Errorf("half a token: %v", err)
	}
	other, err := keys.New()
	must(t, err)
	if err := check(withToken(tokenOf(other))); !errors.Is(err, fs.ErrPermission) {
		t.Errorf("a key that is not admitted: %v", err)
	}
}

// The test runs the package comment's `go mod edit`. The checkout's go.sum and -mod=mod stand in for `go mod tidy`,
// which needs the network.
func TestProgramOutsideTheCheckout(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	checkout, err := filepath.Abs("..")
	source, sourceErr := os.ReadFile("client.go")
	folder := filepath.Join(t.TempDir(), "program")
	must(t, err, sourceErr, os.CopyFS(folder, os.DirFS("testdata/outside")), os.Symlink(checkout, filepath.Join(folder, "../tidemark")))
	// These stand in for `go mod tidy`, which reads the go.mod of versions that building the checkout never downloads.
	for _, name := range []string{"go.mod", "go.sum"} {
		content, err := os.ReadFile(filepath.Join(checkout, name))
		must(t, err, os.WriteFile(filepath.Join(folder, name), content, 0o600))
	}
	run := func(words ...string) string {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), words[0], words[1:]...)
		cmd.Dir, cmd.Stdin, cmd.Env = folder, strings.NewReader("from outside"), append(os.Environ(), "GOPROXY=off", "GOWORK=off", "PWD="+folder)
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v\n%s", words, err, out)
		}
		return string(out)
	}
	run("go", "mod", "edit", "-module", "example.com/program")
	run(strings.Fields(string(regexp.MustCompile(`go mod edit .*`).Find(source)))...)
	run("go", "build", "-buildvcs=false", "-o", "program")
	if got := run("./program", newSite(t, endless).Server.URL()); got != "from outside" {
		t.Errorf("it prints %q", got)
	}

	page, err := os.ReadFile("../docs/guides/go-programs.md")
	example := regexp.MustCompile("(?s)package main[^`]+").Find(page)
	must(t, err, os.WriteFile(filepath.Join(folder, "main.go"), example, 0o600))
	run("go", "build", "-buildvcs=false", "-o", os.DevNull) // the manual's example compiles
}

func TestOwnerLearnsOfASiteThatRefusesAClient(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := newSite(t, endless)
	key, err := keys.LoadOrCreate(filepath.Join(s.Node.Data, "west.nk"))
	must(t, err)
	west, err := natsd.Start(s.ctx, natsd.Config{Name: "west", Dir: t.TempDir(), Listen: "127.0.0.1:0", Sync: natsd.SyncNever, Log: s.Log, Auth: true})
	must(t, err)
	defer west.Stop()
	s.play("a create n")
	a := s.user("a")
	a.kill()
	a.config.Sites = append(a.config.Sites, client.Site{URL: west.URL(), Creds: filepath.Join(s.Node.Data, "west.nk")})
	s.back("a")
	s.revive("a")
	s.play("a write n 0 a")
	reported := func() bool {
		all := s.status().RefusedClients
		return len(all) == 1 && all[0].Name == "a" && all[0].RefusedSites[0] == api.RefusedSite{URL: west.URL()}
	}
	s.await("the owner has the report", reported)
	s.restart()
	s.back("a")
	s.await("the next owner has the report", reported)
	must(t, west.SetUsers([]grants.User{grants.Gateway("west").User(key.Public())}))
	s.await("the report is withdrawn", func() bool { return len(s.status().RefusedClients) == 0 })
}
