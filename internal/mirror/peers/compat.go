package peers

import (
	"net/url"
	"strings"
)

// This file supports peers of release 0.1.0.

// parsableAsOneURL adapts a comma-separated list of addresses to peers of release 0.1.0, which validate the list as if
// it were one URL. Most lists pass that check. But after an IPv6 address, the rest of the list passes only if it looks
// like a path. So a slash is inserted before the first comma where necessary.
func parsableAsOneURL(list string) string {
	if _, err := url.Parse(list); err != nil {
		return strings.Replace(list, ",", "/,", 1)
	}
	return list
}
