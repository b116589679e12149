package bucket

import (
	"cmp"
	"net/url"
	"regexp"
	"strings"

	"github.com/minio/minio-go/v7/pkg/s3utils"
)

// regionPattern matches the hosts of services that name their region. It guesses at no others: a private server may have
// a place in its name, and yet accept only us-east-1.
var regionPattern = regexp.MustCompile(`^(?:` +
	`s3\.([^.]+)\.(?:backblazeb2\.com|wasabisys\.com|scw\.cloud|(?:io\.|perf\.)?cloud\.ovh\.(?:net|us))|` +
	`([^.]+)\.your-objectstorage\.com|` +
	`sos-([^.]+)\.exo\.io|` +
	`[^.]+\.compat\.objectstorage\.([^.]+)\.oraclecloud\.com)$`)

// regionOf returns the region that an endpoint names, or else the default of S3.
func regionOf(endpoint *url.URL) string {
	host := strings.TrimSuffix(strings.ToLower(endpoint.Hostname()), ".")
	if found := regionPattern.FindStringSubmatch(host); found != nil {
		return cmp.Or(found[1:]...)
	}
	return cmp.Or(s3utils.GetRegionFromURL(url.URL{Host: host}), "us-east-1")
}
