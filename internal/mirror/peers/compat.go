package peers

import (
	"net/url"
	"strings"
)

// This file supports peers of release 0.1.0.

// parsableAsOneURL adapts a list of addresses to release 0.1.0, which checks it as if it were one URL. That passes, but
// after an IPv6 address only if the rest looks like a path.
func parsableAsOneURL(list string) string {
	if _, err := url.Parse(list); err != nil {
		return strings.Replace(list, ",", "/,", 1)
	}
	return list
}
