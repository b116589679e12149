package bucket

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/feature/backup/repo"
)

// quirky returns storage at a service whose answers a function may change.
func quirky(t *testing.T, change func(r *http.Request, answer *httptest.ResponseRecorder)) repo.Storage {
	service := &fakeS3{buckets: map[string]map[string][]byte{}}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		answer := httptest.NewRecorder()
		service.ServeHTTP(answer, r)
		change(r, answer)
		maps.Copy(w.Header(), answer.Header())
		w.WriteHeader(answer.Code)
		w.Write(answer.Body.Bytes())
	}))
	t.Cleanup(server.Close)
	return open(t, s3Config(server.URL))
}

func forbid(answer *httptest.ResponseRecorder, code string) {
	*answer = *httptest.NewRecorder()
	refuse(answer, http.StatusForbidden, code)
}

func initRepository(t *testing.T, s repo.Storage) *repo.Repository {
	_, err := repo.Init(t.Context(), s, "password", repo.Settings{ChunkBytes: 4096, WorkFactor: 1})
	must(t, err)
	r, err := repo.Open(t.Context(), s, "password")
	must(t, err)
	return r
}

func backUpText(t *testing.T, r *repo.Repository) (repo.Backup, error) {
	head := repo.Backup{ID: repo.NewID("p/d", time.Now()), Images: []repo.Image{{Names: []string{"a"}, Size: 4}}}
	return r.Create(t.Context(), head, []repo.Content{image("text")}, image{})
}

func TestArchivedChunksAreNotReused(t *testing.T) {
	t.Parallel()
	for _, class := range []string{"GLACIER", "DEEP_ARCHIVE", "INTELLIGENT_TIERING"} {
		var suffix atomic.Value // of the archived chunks
		suffix.Store("none")
		r := initRepository(t, quirky(t, func(r *http.Request, answer *httptest.ResponseRecorder) {
			end := suffix.Load().(string)
			if r.Method == http.MethodGet && strings.HasSuffix(r.URL.Path, end) {
				forbid(answer, "InvalidObjectState")
			}
			end += "</Key>"
			answer.Body = bytes.NewBufferString(strings.ReplaceAll(answer.Body.String(), end, end+"<StorageClass>"+class+"</StorageClass>"))
		}))
		read := func(b repo.Backup) error {
			return r.Read(t.Context(), b.ID, b.Images[0], image{}, func(context.Context, []byte, uint64) error { return nil })
		}
		first, err := backUpText(t, r)
		must(t, err)
		suffix.Store(first.ID[len(first.ID)-16:] + "-1")
		listed := class != "INTELLIGENT_TIERING"
		if !listed {
			if err := read(first); err == nil || !strings.Contains(err.Error(), "lifecycle rule") || strings.Contains(err.Error(), "_key") {
				t.Errorf("a restore: %v", err)
			}
		}
		second, err := backUpText(t, r)
		must(t, errors.Join(err, read(second), read(first)))
		suffix.Store("-1")
		if _, err := backUpText(t, r); listed && fault.CodeOf(err) != fault.Corrupt {
			t.Errorf("a backup whose own chunk goes to %s: %v", class, err)
		}
	}
}

func TestOnlyAListingProvesThatADeniedObjectIsMissing(t *testing.T) {
	t.Parallel()
	s := quirky(t, func(r *http.Request, answer *httptest.ResponseRecorder) {
		private := r.Method == http.MethodGet && strings.HasSuffix(r.URL.Path, "private")
		if private || strings.Contains(answer.Body.String(), "NoSuchKey") || strings.Contains(r.URL.RawQuery, "unlisted") ||
			strings.Contains(r.URL.Path, "east/backups/") {
			forbid(answer, "AccessDenied")
		}
	})
	r := initRepository(t, s)
	b, _ := backUpText(t, r)
	must(t, s.Delete(t.Context(), "backups/"+b.ID)) // it stays unfinished
	if deleted, err := r.Prune(t.Context()); deleted != 0 || err != nil {
		t.Errorf("a prune: %d, %v", deleted, err)
	}
	must(t, s.Put(t.Context(), "lists/private", []byte("x")))
	for name, missing := range map[string]bool{"lists/priv": true, "lists/private": false, "lists/unlisted": false} {
		if _, err := s.Get(t.Context(), name, 1); errors.Is(err, fs.ErrNotExist) != missing || !missing && fault.CodeOf(err) != fault.Denied {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestLostKeyIsNoMissingRepository(t *testing.T) {
	t.Parallel()
	folder := t.TempDir()
	s := open(t, Config{URL: "file://" + folder})
	if _, err := repo.Open(t.Context(), s, "password"); !errors.Is(err, repo.ErrNoRepository) {
		t.Errorf("an empty folder: %v", err)
	}
	_, err := backUpText(t, initRepository(t, s))
	must(t, errors.Join(err, os.RemoveAll(folder+"/keys")))
	_, opening := repo.Open(t.Context(), s, "password")
	_, creating := repo.Init(t.Context(), s, "password", repo.Settings{})
	for code, err := range map[fault.Code]error{fault.NotFound: opening, fault.Exists: creating} {
		if fault.CodeOf(err) != code || errors.Is(err, repo.ErrNoRepository) || !strings.Contains(err.Error(), "saved key") {
			t.Error(err)
		}
	}
}

func TestVersionedBucketIsNoticed(t *testing.T) {
	t.Parallel()
	for _, sign := range []string{"none", "marker", "setting"} {
		s := quirky(t, func(r *http.Request, answer *httptest.ResponseRecorder) {
			switch query := r.URL.Query(); {
			case query.Has("versionId"):
				t.Errorf("%s %s", r.Method, r.URL)
			case query.Has("versioning") && sign == "setting":
				answer.Body = bytes.NewBufferString("<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>")
			case query.Has("versioning"):
				forbid(answer, "AccessDenied")
			case r.Method == http.MethodDelete && sign == "marker":
				answer.Header().Set("X-Amz-Delete-Marker", "true")
			}
		})
		must(t, errors.Join(s.Prepare(t.Context()), s.Delete(t.Context(), "lists/a")))
		if got := s.(repo.Bucket).KeepsVersions(t.Context()); got != (sign != "none") {
			t.Errorf("%s: %v", sign, got)
		}
	}
}

func TestUnfinishedBackupIsMeasured(t *testing.T) {
	t.Parallel()
	for _, c := range []Config{{URL: "file://" + t.TempDir()}, s3Config(startS3(t))} {
		r := initRepository(t, open(t, c))
		b, err := backUpText(t, r)
		all := []repo.Listed{{ID: b.ID, State: repo.Unfinished}}
		must(t, errors.Join(err, r.Measure(t.Context(), all)))
		if all[0].StoredBytes != b.StoredBytes {
			t.Errorf("%s: %d bytes, want %d", c.URL, all[0].StoredBytes, b.StoredBytes)
		}
	}
}

func TestRegionOfAnEndpoint(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"s3.eu-west-3.amazonaws.com":                         "eu-west-3",
		"S3.eu-central-003.backblazeb2.com:443":              "eu-central-003",
		"s3.eu-central-2.wasabisys.com":                      "eu-central-2",
		"s3.fr-par.scw.cloud":                                "fr-par",
		"s3.gra.io.cloud.ovh.net":                            "gra",
		"fsn1.your-objectstorage.com":                        "fsn1",
		"sos-ch-gva-2.exo.io":                                "ch-gva-2",
		"n.compat.objectstorage.uk-london-1.oraclecloud.com": "uk-london-1",
		"s3.wasabisys.com":                                   "us-east-1",
		"s3.eu-west-1.example.com":                           "us-east-1",
		"127.0.0.1:9000":                                     "us-east-1",
	} {
		endpoint, err := parseEndpoint(text)
		must(t, err)
		if got := regionOf(endpoint); got != want {
			t.Errorf("%s: %s", text, got)
		}
	}
}
