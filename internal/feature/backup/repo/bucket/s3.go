package bucket

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/md5"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"net/url"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/s3utils"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/redact"
	"tidemark/internal/base/wait"
	"tidemark/internal/feature/backup/repo"
)

// s3 stores objects under a prefix of a bucket.
type s3 struct {
	client   minio.Core
	endpoint string
	bucket   string
	prefix   string // empty, or ends in a slash
	region   string
	timeouts Timeouts
	backoff  wait.Backoff // each request copies it
	// marked says that the last delete has only hidden its object with a delete marker.
	marked atomic.Bool
}

// openS3 checks the configuration, and returns the storage at place, which is BUCKET or BUCKET/PREFIX. It sends no
// request.
func openS3(c Config, place string) (*s3, error) {
	s := &s3{timeouts: c.Timeouts, backoff: wait.Backoff{First: 50 * time.Millisecond, Max: 2 * time.Second}}
	s.bucket, s.prefix, _ = strings.Cut(place, "/")
	s.prefix = strings.Trim(s.prefix, "/")
	if s.prefix != "" {
		s.prefix += "/"
	}
	if strings.ContainsAny(s.bucket, ":@") || s3utils.CheckValidBucketName(s.bucket) != nil {
		return nil, errors.New("url: s3:// is followed by the name of a bucket; " +
			"the server goes into endpoint, and the keys into access_key and secret_key")
	}
	endpoint, err := parseEndpoint(strings.TrimSpace(c.Endpoint))
	if err != nil {
		return nil, err
	}
	access := strings.TrimSpace(c.AccessKey)
	secret := strings.TrimSpace(c.SecretKey)
	if access == "" || secret == "" {
		return nil, errors.New("S3 needs access_key and secret_key")
	}
	transport, err := newTransport(c)
	if err != nil {
		return nil, err
	}

	s.endpoint = endpoint.Host
	s.region = cmp.Or(strings.TrimSpace(c.Region), regionOf(endpoint)) // without a region the library would ask for one
	s.client.Client, err = minio.New(endpoint.Host, &minio.Options{
		Creds: credentials.NewStaticV4(access, secret, ""), Region: s.region, Secure: endpoint.Scheme == "https",
		Transport: markerWatch{next: onlyS3{transport}, marked: &s.marked}, MaxRetries: 1,
	})
	if err != nil {
		return nil, fmt.Errorf("endpoint: %w", err)
	}
	s.client.SetS3EnableDualstack(false) // not every network has IPv6
	return s, nil
}

func parseEndpoint(text string) (*url.URL, error) {
	if text == "" {
		return nil, errors.New("S3 needs endpoint: the URL of the service, such as https://s3.example.com")
	}
	if !strings.Contains(text, "://") {
		text = "https://" + text
	}
	u, err := url.Parse(text)
	if err != nil || !isServerURL(u) {
		return nil, errors.New("endpoint: write https://HOST or http://HOST, perhaps with a port, and without a path or a user")
	}
	return u, nil
}

// isServerURL reports whether a URL names only an HTTP or HTTPS server, without a user, a path or a query.
func isServerURL(u *url.URL) bool {
	isHTTP := u.Scheme == "http" || u.Scheme == "https"
	hasMore := u.User != nil || strings.Trim(u.Path, "/") != "" || u.RawQuery != ""
	return isHTTP && u.Host != "" && !hasMore
}

// newTransport returns the HTTP transport for an S3 service. Its connections fail when they make no progress for
// [Timeouts].Stall. If c.CA is set, it trusts only those certificate authorities.
func newTransport(c Config) (*http.Transport, error) {
	dialer := net.Dialer{Timeout: c.Timeouts.Stall}
	t := &http.Transport{
		Proxy: http.ProxyFromEnvironment, MaxIdleConnsPerHost: callsMax, IdleConnTimeout: c.Timeouts.Stall / 2,
		DisableCompression: true, TLSClientConfig: &tls.Config{MinVersion: tls.VersionTLS12},
		DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
			conn, err := dialer.DialContext(ctx, network, address)
			if err != nil {
				return nil, err
			}
			return stallConn{conn, c.Timeouts.Stall}, nil
		},
	}
	if c.CA != "" {
		t.TLSClientConfig.RootCAs = x509.NewCertPool()
		if !t.TLSClientConfig.RootCAs.AppendCertsFromPEM([]byte(c.CA)) {
			return nil, errors.New("ca_file has no PEM certificate")
		}
	}
	return t, nil
}

// documentBytesMax bounds an error or a page of a listing, which has at most 1,000 names.
const documentBytesMax = 8 << 20

// onlyS3 refuses the answers that say that something is missing, unless S3 has written them. The library takes any
// status 404 for a missing object, and any well-formed page for an empty listing. A proxy whose service is down sends
// both.
type onlyS3 struct{ next http.RoundTripper }

// RoundTrip sends a request. It turns a status 404 or a listing into an error unless the body looks like a document of
// S3.
func (t onlyS3) RoundTrip(request *http.Request) (*http.Response, error) {
	answer, err := t.next.RoundTrip(request)
	var root string // how the root element of S3's own document begins
	switch {
	case err != nil:
		return nil, err
	case answer.StatusCode == http.StatusNotFound:
		root = "<Error"
	case answer.StatusCode == http.StatusOK && request.URL.Query().Has("list-type"):
		root = "<List"
	default:
		return answer, nil
	}

	body := bufio.NewReader(io.LimitReader(answer.Body, documentBytesMax))
	beginning, err := body.Peek(1 << 10)
	if !bytes.Contains(beginning, []byte(root)) {
		_ = answer.Body.Close() // it is of no use
		if err == nil || errors.Is(err, io.EOF) {
			err = fmt.Errorf("something other than S3 answers with status %d: check endpoint, and any proxy", answer.StatusCode)
		}
		return nil, err
	}
	answer.Body = struct {
		io.Reader
		io.Closer
	}{body, answer.Body}
	return answer, nil
}

// markerWatch notes whether a delete has left a delete marker, which the library does not tell.
type markerWatch struct {
	next   http.RoundTripper
	marked *atomic.Bool
}

// RoundTrip sends a request. After a successful delete, it records whether the bucket has only hidden the object with a
// delete marker, which shows that the bucket keeps old versions.
func (t markerWatch) RoundTrip(request *http.Request) (*http.Response, error) {
	answer, err := t.next.RoundTrip(request)
	if err == nil && request.Method == http.MethodDelete && answer.StatusCode == http.StatusNoContent {
		t.marked.Store(answer.Header.Get("X-Amz-Delete-Marker") == "true")
	}
	return answer, err
}

// stallConn fails when nothing has moved in either direction for a while. A deadline for the whole request would fail
// on a link that is merely slow.
type stallConn struct {
	net.Conn
	timeout time.Duration
}

func (c stallConn) Read(p []byte) (int, error) {
	_ = c.SetDeadline(time.Now().Add(c.timeout)) // if it is closed, Read says so
	return c.Conn.Read(p)
}

func (c stallConn) Write(p []byte) (int, error) {
	_ = c.SetDeadline(time.Now().Add(c.timeout))
	return c.Conn.Write(p)
}

// retry repeats a request while its failure may be temporary, for at most [Timeouts].Retry after the first failure.
func (s *s3) retry(ctx context.Context, request func() error) error {
	backoff := s.backoff
	var giveUp time.Time
	for {
		err := request()
		// Check ctx first, because a listing that ctx has cut short returns no error, and would look complete.
		if ctx.Err() != nil {
			return ctx.Err()
		} else if err == nil {
			return nil
		}
		if giveUp.IsZero() {
			giveUp = time.Now().Add(s.timeouts.Retry)
		}
		temporary, err := s.explain(err)
		if !temporary || time.Now().After(giveUp) {
			return err
		}
		wait.Sleep(ctx, wait.Jitter(backoff.Next()))
	}
}

var errNoBucket = errors.New("has no bucket")

// explain gives the failure of a request a code and a message for users, and reports whether it may be temporary.
func (s *s3) explain(err error) (temporary bool, _ error) {
	answer, answered := errors.AsType[minio.ErrorResponse](err)
	if !answered {
		_, untrusted := errors.AsType[*tls.CertificateVerificationError](err)
		switch {
		case untrusted:
			return false, fault.New(fault.Denied, "%s: %w; name its authority in ca_file", s.endpoint, redact.Error(err))
		case errors.Is(err, http.ErrSchemeMismatch), errors.As(err, new(tls.RecordHeaderError)):
			return false, fault.New(fault.Usage, "%s does not speak TLS: write http:// before the endpoint if that is meant", s.endpoint)
		case errors.Is(err, os.ErrDeadlineExceeded):
			return true, fault.New(fault.Timeout, "%s has not answered for %s", s.endpoint, s.timeouts.Stall)
		}
		return true, fault.New(fault.Timeout, "%s cannot be reached: %s", s.endpoint, redact.Error(err))
	}

	said := fmt.Sprintf("%.260q", answer.Code+": "+answer.Message) // it may be a page of HTML, or worse
	switch status := answer.StatusCode; {
	case answer.Code == minio.NoSuchKey:
		return false, fs.ErrNotExist
	case answer.Code == "InvalidObjectState": // with status 403
		return false, fault.New(fault.Corrupt, "an object is %w", repo.ErrArchived)
	case answer.Code == "AuthorizationHeaderMalformed":
		return false, fault.New(fault.Internal, "%s refuses a request for region %s: set region (%s)", s.endpoint, s.region, said)
	case answer.Code == minio.NoSuchBucket:
		return false, fault.New(fault.NotFound, "%s %w %s", s.endpoint, errNoBucket, s.bucket)
	case status == http.StatusInsufficientStorage, strings.Contains(answer.Code, "Quota"), strings.Contains(answer.Code, "StorageFull"):
		if s.marked.Load() {
			said += "; it keeps deleted objects as old versions, which only a lifecycle rule frees"
		}
		return false, fault.New(fault.NoSpace, "bucket %s at %s is full (%s)", s.bucket, s.endpoint, said)
	case status == http.StatusUnauthorized, status == http.StatusForbidden, answer.Code == "XAdminUserNotFound": // versitygw's, with 404
		return false, fault.New(fault.Denied, "%s denies access to bucket %s: check access_key, secret_key and region (%s)",
			s.endpoint, s.bucket, said)
	case status == http.StatusTooManyRequests, status == http.StatusServiceUnavailable:
		return true, fault.New(fault.Timeout, "%s has throttled or refused a request for %s (%s)", s.endpoint, s.timeouts.Retry, said)
	default:
		serverFailed := status >= http.StatusInternalServerError
		timedOut := status == http.StatusRequestTimeout || answer.Code == "RequestTimeout"
		damagedOnTheWay := answer.Code == "BadDigest" || answer.Code == "XAmzContentSHA256Mismatch" || answer.Code == "IncompleteBody"
		temporary = serverFailed || timedOut || damagedOnTheWay
		return temporary, fault.New(fault.Internal, "%s answers with status %d for bucket %s (%s)", s.endpoint, status, s.bucket, said)
	}
}

// Prepare implements [repo.Storage]. It creates the bucket only if a listing shows that the bucket is missing. So
// credentials that may not create buckets work with an existing bucket.
func (s *s3) Prepare(ctx context.Context) error {
	if err := s.List(ctx, keysFolder, func(string) {}); !errors.Is(err, errNoBucket) {
		return err
	}
	return s.retry(ctx, func() error {
		err := s.client.MakeBucket(ctx, s.bucket, minio.MakeBucketOptions{Region: s.region})
		if minio.ToErrorResponse(err).Code == minio.BucketAlreadyOwnedByYou { // the answer to an earlier attempt was lost
			return nil
		}
		return err
	})
}

// Put implements [repo.Storage]. It sends two checksums: buckets with Object Lock demand MD5, and the request's
// signature covers SHA-256.
func (s *s3) Put(ctx context.Context, name string, data []byte) error {
	md5Sum := md5.Sum(data)
	shaSum := sha256.Sum256(data)
	return s.retry(ctx, func() error {
		_, err := s.client.PutObject(ctx, s.bucket, s.prefix+name, bytes.NewReader(data), int64(len(data)),
			base64.StdEncoding.EncodeToString(md5Sum[:]), hex.EncodeToString(shaSum[:]), minio.PutObjectOptions{DisableContentSha256: true})
		return err
	})
}

// onObject sends a request about one object, with retries, and returns [fs.ErrNotExist] if the object is missing. If
// the credentials may list only a prefix, Ceph answers "access denied" for a missing object. So after a denial, a
// listing decides whether the object exists. If it is listed, it may have just arrived, and the request is sent once
// more.
func (s *s3) onObject(ctx context.Context, name string, request func() error) (err error) {
	for range 2 {
		if err = s.retry(ctx, request); fault.CodeOf(err) != fault.Denied {
			break
		}
		listed := false
		if err := s.List(ctx, name, func(found string) { listed = listed || found == name }); err != nil {
			return err
		}
		if !listed {
			return fs.ErrNotExist
		}
	}
	return err
}

// Get implements [repo.Storage].
func (s *s3) Get(ctx context.Context, name string, limit int) (data []byte, err error) {
	err = s.onObject(ctx, name, func() error {
		body, info, _, err := s.client.GetObject(ctx, s.bucket, s.prefix+name, minio.GetObjectOptions{})
		if err != nil {
			return err
		}
		defer body.Close()
		expected := min(max(info.Size, 0), int64(limit))
		buffer := bytes.NewBuffer(make([]byte, 0, expected+bytes.MinRead))
		_, err = buffer.ReadFrom(io.LimitReader(body, int64(limit)))
		data = buffer.Bytes()
		return err
	})
	return data, err
}

// List implements [repo.Storage].
func (s *s3) List(ctx context.Context, prefix string, each func(string)) error {
	return s.list(ctx, prefix, func(name string, _ minio.ObjectInfo) { each(name) })
}

// ListArchived implements [repo.Bucket]. The class GLACIER_IR is read like any other.
func (s *s3) ListArchived(ctx context.Context, prefix string, each func(string, uint64, bool)) error {
	return s.list(ctx, prefix, func(name string, object minio.ObjectInfo) {
		archived := object.StorageClass == "GLACIER" || object.StorageClass == "DEEP_ARCHIVE"
		each(name, uint64(max(object.Size, 0)), archived)
	})
}

// KeepsVersions implements [repo.Bucket]. Credentials that are limited to a prefix may not read the bucket's versioning
// setting. So it also counts as versioning if the last delete has left a delete marker.
func (s *s3) KeepsVersions(ctx context.Context) bool {
	if s.marked.Load() {
		return true
	}
	versioning, err := s.client.GetBucketVersioning(ctx, s.bucket)
	return err == nil && versioning.Enabled()
}

// list calls each with the objects under a prefix. After a temporary failure, it continues after the last name that it
// has seen, because S3 lists names in order.
func (s *s3) list(ctx context.Context, prefix string, each func(string, minio.ObjectInfo)) error {
	options := minio.ListObjectsOptions{Prefix: s.prefix + prefix, FetchOwner: new(false)}
	for {
		ended := false
		err := s.retry(ctx, func() error {
			began := options.StartAfter
			err := s.listOnce(ctx, &options, each)
			ended = err == nil
			if options.StartAfter == began {
				return err
			}
			return nil // it has made progress, so the time for retries begins again
		})
		if errors.Is(err, fs.ErrNotExist) && options.StartAfter == "" { // some services answer so for a prefix without objects
			return nil
		}
		if err != nil || ended {
			return err
		}
	}
}

// listOnce calls each with the objects of one listing, without retries. It sets options.StartAfter to each name, so
// that a further call continues where this one has failed.
func (s *s3) listOnce(ctx context.Context, options *minio.ListObjectsOptions, each func(string, minio.ObjectInfo)) error {
	for object := range s.client.ListObjectsIter(ctx, s.bucket, *options) {
		if object.Err != nil {
			return object.Err
		}
		if name, ok := strings.CutPrefix(object.Key, s.prefix); ok && !strings.HasSuffix(name, "/") {
			options.StartAfter = object.Key
			each(name, object)
		}
	}
	return nil
}

// Delete implements [repo.Storage].
func (s *s3) Delete(ctx context.Context, name string) error {
	err := s.onObject(ctx, name, func() error { return s.client.RemoveObject(ctx, s.bucket, s.prefix+name, minio.RemoveObjectOptions{}) })
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
