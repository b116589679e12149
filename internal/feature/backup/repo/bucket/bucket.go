// Package bucket has the two kinds of storage for a backup repository: a folder, and a bucket of an S3 service.
//
// No call waits without bound for storage that does not answer, and each returns when its context ends. S3 is reached
// with the configured keys: nothing looks for credentials or for a region. The library replaces an endpoint of Amazon
// by that of the region. HTTPS_PROXY, HTTP_PROXY and NO_PROXY apply.
//
// A prune acts on what it does not find. So a volume that is not mounted, and a web server that answers in place of S3,
// are errors, and not storage that is empty.
package bucket

import (
	"cmp"
	"errors"
	"net/url"
	"path/filepath"
	"strings"
	"time"

	"tidemark/internal/feature/backup/repo"
)

// keysFolder is the one folder that no repository lacks.
const keysFolder = "keys/"

// Config says where a repository is.
type Config struct {
	// URL is file:///FOLDER, or s3://BUCKET or s3://BUCKET/PREFIX. The other fields are for S3.
	URL string
	// Endpoint is the service's URL. Without a scheme it is https. Region is empty for the one that Endpoint names, or
	// else us-east-1.
	Endpoint, Region     string
	AccessKey, SecretKey string
	// CA has the PEM certificates of the authorities to trust. If it is empty, those are the system's.
	CA string

	Timeouts Timeouts
}

// Timeouts bound the wait for storage. Zero values select the defaults.
type Timeouts struct {
	// Stall is how long a request may go without any progress.
	Stall time.Duration
	// Retry is how long a request to S3 is repeated after its first failure.
	Retry time.Duration
}

// Open checks a configuration, and returns its storage. It sends no request. Its errors contain no secret.
func Open(c Config) (repo.Storage, error) {
	c.Timeouts.Stall = cmp.Or(c.Timeouts.Stall, 25*time.Second)
	c.Timeouts.Retry = cmp.Or(c.Timeouts.Retry, 15*time.Second)

	scheme, rest, _ := strings.Cut(strings.TrimSpace(c.URL), "://")
	if unescaped, err := url.PathUnescape(rest); err == nil { // otherwise the % is part of a name
		rest = unescaped
	}
	switch strings.ToLower(scheme) {
	case "s3":
		s, err := openS3(c, rest)
		if err != nil {
			return nil, err
		}
		return s, nil
	case "file":
		if c.Endpoint+c.Region+c.AccessKey+c.SecretKey+c.CA != "" {
			return nil, errors.New("url names a folder, so endpoint, region, ca_file and the keys would be ignored")
		}
		if strings.HasPrefix(rest, "localhost/") {
			rest = strings.TrimPrefix(rest, "localhost")
		}
		if !filepath.IsAbs(rest) {
			return nil, errors.New("url: a folder has an absolute path, and so three slashes: file:///srv/backups")
		}
		return newFolder(filepath.Clean(rest), c.Timeouts.Stall), nil
	}
	return nil, errors.New("url: write file:///FOLDER or s3://BUCKET/PREFIX")
}
