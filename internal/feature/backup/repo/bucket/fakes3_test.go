package bucket

import (
	"encoding/xml"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"

	"tidemark/internal/harness/versitygw"
)

// startS3 starts versitygw if that is available, and otherwise the part of S3 that a repository needs, which
// checks no signature. It returns the URL.
func startS3(t *testing.T) string {
	if versitygw.Available() {
		return versitygw.Start(t, accessKey, secretKey)
	}
	server := httptest.NewServer(&fakeS3{buckets: map[string]map[string][]byte{}})
	t.Cleanup(server.Close)
	return server.URL
}

type fakeS3 struct {
	mu      sync.Mutex
	buckets map[string]map[string][]byte
}

func (s *fakeS3) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	s.mu.Lock()
	defer s.mu.Unlock()
	bucket, key, _ := strings.Cut(r.URL.Path[1:], "/")
	objects := s.buckets[bucket]
	data, exists := objects[key]
	switch {
	case err != nil:
		refuse(w, http.StatusBadRequest, "IncompleteBody")
	case !strings.Contains(r.Header.Get("Authorization"), "Credential="+accessKey+"/"):
		refuse(w, http.StatusForbidden, "InvalidAccessKeyId")
	case r.Method == http.MethodPut && key == "":
		s.buckets[bucket] = map[string][]byte{}
	case objects == nil:
		refuse(w, http.StatusNotFound, "NoSuchBucket")
	case r.Method == http.MethodPut:
		objects[key] = body
	case r.Method == http.MethodDelete:
		delete(objects, key)
		w.WriteHeader(http.StatusNoContent)
	case key == "":
		listPage(w, r, objects)
	case !exists:
		refuse(w, http.StatusNotFound, "NoSuchKey")
	default:
		w.Header().Set("Last-Modified", "Mon, 02 Jan 2006 15:04:05 GMT")
		w.Write(data)
	}
}

func listPage(w io.Writer, r *http.Request, objects map[string][]byte) {
	type object struct {
		Key  string
		Size int
	}
	var page struct {
		XMLName               xml.Name `xml:"ListBucketResult"`
		Contents              []object
		IsTruncated           bool
		NextContinuationToken string
	}
	query := r.URL.Query()
	for _, key := range slices.Sorted(maps.Keys(objects)) {
		rest, ok := strings.CutPrefix(key, query.Get("prefix"))
		if !ok || strings.Contains(rest, "/") || key <= max(query.Get("start-after"), query.Get("continuation-token")) {
			continue
		}
		if page.IsTruncated = len(page.Contents) == 1000; page.IsTruncated {
			break
		}
		page.Contents, page.NextContinuationToken = append(page.Contents, object{key, len(objects[key])}), key
	}
	xml.NewEncoder(w).Encode(page)
}
