package bucket

import (
	"bytes"
	"context"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/harness/sitetest/tier"
)

const accessKey, secretKey = "tester", "a/secret+of the test"

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func s3Config(endpoint string) Config {
	return Config{
		URL: "s3://backups/site east/", Endpoint: endpoint, AccessKey: accessKey, SecretKey: secretKey,
		Timeouts: Timeouts{Stall: time.Hour, Retry: time.Hour},
	}
}

func open(t *testing.T, c Config) repo.Storage {
	t.Helper()
	storage, err := Open(c)
	must(t, err)
	if s, ok := storage.(*s3); ok {
		s.backoff.First, s.backoff.Max = time.Millisecond, time.Millisecond
	}
	return storage
}

func refuse(w http.ResponseWriter, status int, code string) {
	w.WriteHeader(status)
	fmt.Fprintf(w, "<Error><Code>%s</Code><Message>said the server</Message></Error>", code)
}

// between returns the URL of a proxy that gives each request to handle, with a handler that passes it on.
func between(t *testing.T, target string, handle func(w http.ResponseWriter, r *http.Request, pass http.Handler)) string {
	to, err := url.Parse(target)
	must(t, err)
	pass := httputil.NewSingleHostReverseProxy(to)
	pass.ErrorLog = log.New(io.Discard, "", 0)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { handle(w, r, pass) }))
	t.Cleanup(server.Close)
	return server.URL
}

func list(t *testing.T, s repo.Storage, prefix string) (names []string) {
	t.Helper()
	must(t, s.List(t.Context(), prefix, func(name string) { names = append(names, name) }))
	slices.Sort(names)
	return names
}

func TestStorageKeepsItsContract(t *testing.T) {
	t.Parallel()
	for kind, c := range map[string]Config{"folder": {URL: "file://" + t.TempDir() + "/new folder/100%"}, "s3": s3Config(startS3(t))} {
		t.Run(kind, func(t *testing.T) {
			s, ctx := open(t, c), t.Context()
			if err := s.Put(ctx, "chunks/ab/early", []byte("x")); fault.CodeOf(err) != fault.NotFound {
				t.Errorf("before Prepare: %v", err)
			}
			must(t, errors.Join(s.Prepare(ctx), s.Prepare(ctx)))
			for _, name := range []string{"chunks/ab/abc-1", "chunks/ab/abc-2", "chunks/ab/abd-1", "chunks/ac/abc-3"} {
				must(t, s.Put(ctx, name, []byte(name)))
			}
			must(t, errors.Join(s.Delete(ctx, "chunks/ab/abc-2"), s.Delete(ctx, "chunks/ab/abc-2"), s.Delete(ctx, "lists/none")))
			for prefix, want := range map[string]string{
				"chunks/ab/": "[chunks/ab/abc-1 chunks/ab/abd-1]", "chunks/ab/abc": "[chunks/ab/abc-1]", "chunks/ff/": "[]", "chunks/ff/ff": "[]", repo.TempFolder: "[]",
			} {
				if got := fmt.Sprint(list(t, s, prefix)); got != want {
					t.Errorf("under %s: %s", prefix, got)
				}
			}
			if data, err := s.Get(ctx, "chunks/ab/abc-1", 9); string(data) != "chunks/ab" || err != nil {
				t.Errorf("%q, %v", data, err)
			}
			if _, err := s.Get(ctx, "chunks/ab/abc-2", 9); !errors.Is(err, fs.ErrNotExist) {
				t.Errorf("a missing object: %v", err)
			}
			ended, cancel := context.WithCancel(ctx)
			cancel()
			if err := s.List(ended, "chunks/ab/", func(string) {}); !errors.Is(err, context.Canceled) {
				t.Errorf("a listing that was cut short: %v", err)
			}
		})
	}
}

func TestListingContinuesAfterAFailure(t *testing.T) {
	t.Parallel()
	target := startS3(t)
	direct := open(t, s3Config(target))
	must(t, direct.Prepare(t.Context()))
	for i := range 1010 {
		must(t, direct.Put(t.Context(), fmt.Sprintf("lists/%04d", i), []byte("x")))
	}
	var failed atomic.Bool
	proxy := between(t, target, func(w http.ResponseWriter, r *http.Request, pass http.Handler) {
		if r.URL.Query().Has("continuation-token") && !failed.Swap(true) {
			refuse(w, http.StatusInternalServerError, "InternalError")
			return
		}
		pass.ServeHTTP(w, r)
	})
	if names := list(t, open(t, s3Config(proxy)), "lists/"); len(names) != 1010 || len(slices.Compact(names)) != 1010 || !failed.Load() {
		t.Errorf("%d names", len(names))
	}
}

// image is a [repo.Content] and a [repo.Meter].
type image []byte

func (image) NextData(offset uint64) (uint64, error) { return offset, nil }
func (image) Knows(string) bool                      { return false }
func (image) Changed(string, uint64, uint64) bool    { return true }
func (image) Expect(uint64)                          {}
func (image) Admit(context.Context, uint64) error    { return nil }
func (image) Done(uint64)                            {}

func (image) Checksums(context.Context, string) string { return "" }

func (i image) ReadAt(_ context.Context, p []byte, offset uint64) error {
	copy(p, i[offset:])
	return nil
}

func TestBackupsThroughFaults(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	random := seeded.Rand(t)
	var mu sync.Mutex
	faults := map[int]int{}
	proxy := between(t, startS3(t), func(w http.ResponseWriter, r *http.Request, pass http.Handler) {
		if r.URL.Query().Has("location") {
			t.Errorf("the region was looked up: %s", r.URL)
		}
		mu.Lock()
		choice := random.IntN(20)
		faults[choice]++
		mu.Unlock()
		switch choice {
		case 0:
			refuse(w, http.StatusServiceUnavailable, "SlowDown")
		case 1:
			http.Error(w, "<html>Bad Gateway</html>", http.StatusBadGateway)
		case 2: // the request is lost
			panic(http.ErrAbortHandler)
		case 3, 4: // it is executed, and its answer is lost or cut off
			answer := httptest.NewRecorder()
			pass.ServeHTTP(answer, r)
			if body := answer.Body.Bytes(); choice == 4 && len(body) > 0 {
				w.Header().Set("Last-Modified", answer.Header().Get("Last-Modified"))
				w.WriteHeader(answer.Code)
				w.Write(body[:len(body)/2])
				http.NewResponseController(w).Flush()
			}
			panic(http.ErrAbortHandler)
		default:
			pass.ServeHTTP(w, r)
		}
	})
	s, ctx := open(t, s3Config(proxy)), t.Context()
	_, err := repo.Init(ctx, s, "password", repo.Settings{ChunkBytes: 16 << 10, WorkFactor: 1})
	must(t, err)
	r, err := repo.Open(ctx, s, "password")
	must(t, err)
	content, last := make(image, 40*16<<10), repo.Backup{}
	for round := range 3 {
		for i := round * len(content) / 4; i < len(content); i += 512 {
			content[i], content[i+1] = byte(i>>14), byte(round+1)
		}
		head := repo.Backup{ID: repo.NewID("vms/db", time.Now()), Directory: "vms/db", Images: []repo.Image{{Names: []string{"disk"}, Size: uint64(len(content))}}}
		b, err := r.Create(ctx, head, []repo.Content{content}, content)
		must(t, err)
		if round > 0 {
			must(t, r.Remove(ctx, last.ID))
		}
		last = b
	}
	deleted, err := r.Prune(ctx)
	must(t, err)
	restored := make([]byte, len(content))
	must(t, r.Read(ctx, last.ID, last.Images[0], content, func(_ context.Context, p []byte, offset uint64) error {
		copy(restored[offset:], p)
		return nil
	}))
	v, err := r.Verify(ctx, nil, content)
	if !bytes.Equal(restored, content) || deleted != 50 || err != nil || v.Backups != 1 || len(v.Damaged) > 0 {
		t.Errorf("restored: %v; %d chunks deleted; %+v, %v", bytes.Equal(restored, content), deleted, v, err)
	}
	mu.Lock()
	defer mu.Unlock()
	for choice := range 5 {
		if faults[choice] == 0 {
			t.Errorf("fault %d did not happen", choice)
		}
	}
}

func TestFailuresOfS3AreExplained(t *testing.T) {
	t.Parallel()
	answering := func(status int, code string) string {
		return between(t, "", func(w http.ResponseWriter, _ *http.Request, _ http.Handler) { refuse(w, status, code) })
	}
	hung := between(t, "", func(_ http.ResponseWriter, r *http.Request, _ http.Handler) {
		io.Copy(io.Discard, r.Body)
		<-r.Context().Done()
	})
	secure := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { refuse(w, 507, "Full") }))
	secure.Config.ErrorLog = log.New(io.Discard, "", 0)
	secure.StartTLS()
	defer secure.Close()
	target := startS3(t)
	for _, c := range []struct {
		endpoint string
		change   func(*Config)
		code     fault.Code
		says     string
	}{
		{answering(503, "SlowDown"), nil, fault.Timeout, "throttled"},
		{answering(507, "XMinioStorageFull"), nil, fault.NoSpace, "is full"},
		{answering(403, "QuotaExceeded"), nil, fault.NoSpace, "is full"},
		{answering(404, "XAdminUserNotFound"), nil, fault.Denied, "check access_key"},
		{answering(400, "Two\nLines"), nil, fault.Internal, `Two\nLines`},
		{answering(400, "AuthorizationHeaderMalformed"), nil, fault.Internal, "said the server"},
		{between(t, "", func(http.ResponseWriter, *http.Request, http.Handler) { panic(http.ErrAbortHandler) }), nil, fault.Timeout, "cannot be reached"},
		{hung, func(c *Config) { c.Timeouts.Stall = 50 * time.Millisecond }, fault.Timeout, "has not answered"},
		{target, nil, fault.NotFound, "has no bucket backups"},
		{target, func(c *Config) { c.AccessKey = "stranger" }, fault.Denied, "check access_key"},
		{strings.TrimPrefix(answering(500, ""), "http://"), nil, fault.Usage, "does not speak TLS"},
		{secure.URL, nil, fault.Denied, "ca_file"},
		{secure.URL, func(c *Config) {
			c.CA = string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: secure.Certificate().Raw}))
		}, fault.NoSpace, "is full"},
	} {
		config := s3Config(c.endpoint)
		if config.Timeouts.Retry = 5 * time.Millisecond; c.change != nil {
			c.change(&config)
		}
		err := open(t, config).Put(t.Context(), "keys/a", []byte("a"))
		if fault.CodeOf(err) != c.code || !strings.Contains(err.Error(), c.says) || strings.Contains(err.Error(), secretKey) {
			t.Errorf("want %s and %q: %s, %v", c.code, c.says, fault.CodeOf(err), err)
		}
	}
}

// TestWebServerIsNoEmptyBucket plays a proxy whose service is down.
func TestWebServerIsNoEmptyBucket(t *testing.T) {
	t.Parallel()
	c := s3Config(between(t, "", func(w http.ResponseWriter, r *http.Request, _ http.Handler) {
		if r.URL.Query().Has("list-type") {
			io.WriteString(w, "<html><body>Back soon</body></html>")
			return
		}
		http.NotFound(w, r)
	}))
	c.Timeouts.Retry = time.Nanosecond
	s, ctx := open(t, c), t.Context()
	_, err := s.Get(ctx, "backups/a", 1)
	for i, err := range []error{err, s.List(ctx, "backups/", func(string) {}), s.Delete(ctx, "backups/a")} {
		if fault.CodeOf(err) != fault.Timeout || !strings.Contains(err.Error(), "other than S3") {
			t.Errorf("request %d: %v", i, err)
		}
	}
}

func TestListingThatBreaksOffFails(t *testing.T) {
	t.Parallel()
	s := open(t, s3Config(between(t, "", func(w http.ResponseWriter, r *http.Request, _ http.Handler) {
		if query := r.URL.Query(); query.Has("continuation-token") || query.Has("start-after") {
			refuse(w, http.StatusNotFound, "NoSuchKey")
			return
		}
		io.WriteString(w, "<ListBucketResult><Contents><Key>site east/backups/a</Key></Contents>"+
			"<IsTruncated>true</IsTruncated><NextContinuationToken>a</NextContinuationToken></ListBucketResult>")
	})))
	found := 0
	if err := s.List(t.Context(), "backups/", func(string) { found++ }); err == nil || found != 1 {
		t.Errorf("%d names, %v", found, err)
	}
}

func TestMountPointIsNoEmptyRepository(t *testing.T) {
	t.Parallel()
	root := filepath.Join(t.TempDir(), "mnt")
	s, ctx := open(t, Config{URL: "file://" + root}), t.Context()
	must(t, errors.Join(s.Prepare(ctx), s.Put(ctx, "backups/a", nil), os.Rename(root, root+".volume"), os.Mkdir(root, 0o700)))
	_, err := s.Get(ctx, "backups/a", 1)
	for i, err := range []error{err, s.List(ctx, "backups/", func(string) {}), s.Delete(ctx, "backups/a"), s.Put(ctx, "backups/b", nil)} {
		if fault.CodeOf(err) != fault.NotFound || errors.Is(err, fs.ErrNotExist) {
			t.Errorf("call %d: %v", i, err)
		}
	}
	if _, err := repo.Open(ctx, s, "password"); !errors.Is(err, repo.ErrNoRepository) {
		t.Errorf("open: %v", err)
	}
	must(t, os.Remove(root)) // it is still empty
}

func TestPutsOfOneBaseDoNotMix(t *testing.T) {
	t.Parallel()
	s := open(t, Config{URL: "file://" + t.TempDir()})
	must(t, s.Prepare(t.Context()))
	var puts sync.WaitGroup
	for i := range 8 {
		puts.Go(func() {
			name := fmt.Sprintf("%d/same", i)
			putErr := s.Put(t.Context(), name, []byte(name))
			if data, err := s.Get(t.Context(), name, 100); string(data) != name || putErr != nil {
				t.Errorf("%s has %q: %v, %v", name, data, putErr, err)
			}
		})
	}
	puts.Wait()
}

func TestHungFolderIsAbandoned(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f, hung := newFolder("/mnt", time.Second), make(chan struct{})
		defer close(hung)
		var began atomic.Int64
		for range callsMax + 2 {
			err := f.do(t.Context(), func() error {
				began.Add(1)
				<-hung
				return nil
			})
			if fault.CodeOf(err) != fault.Timeout {
				t.Fatal(err)
			}
		}
		if began.Load() != callsMax {
			t.Errorf("%d calls hang", began.Load())
		}
	})
}

func TestFolderIsPrivate(t *testing.T) {
	t.Parallel()
	root := filepath.Join(t.TempDir(), "a b")
	s := open(t, Config{URL: " FILE://localhost" + strings.ReplaceAll(root, " ", "%20") + "/ "})
	must(t, errors.Join(s.Prepare(t.Context()), s.Put(t.Context(), "keys/a", nil)))
	if info, err := os.Stat(filepath.Join(root, "keys/a")); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("%v, %v", info, err)
	}
}

func TestWrongConfigurationIsRefused(t *testing.T) {
	t.Parallel()
	for says, change := range map[string]func(*Config){
		"write file:///":     func(c *Config) { c.URL = "/srv/backups" },
		"three slashes":      func(c *Config) { *c = Config{URL: "file://srv/backups"} },
		"would be ignored":   func(c *Config) { c.URL = "file:///srv" },
		"name of a bucket":   func(c *Config) { c.URL = "s3://user:hidden@127.0.0.1/b" },
		"S3 needs endpoint":  func(c *Config) { c.Endpoint = " " },
		"without a path":     func(c *Config) { c.Endpoint = "http://user:hidden@127.0.0.1:1/b" },
		"needs access_key":   func(c *Config) { c.SecretKey = "" },
		"no PEM certificate": func(c *Config) { c.CA = "hidden" },
	} {
		c := s3Config("http://127.0.0.1:1")
		change(&c)
		if _, err := Open(c); err == nil || !strings.Contains(err.Error(), says) || strings.Contains(err.Error(), "hidden") {
			t.Errorf("want %q: %v", says, err)
		}
	}
}
