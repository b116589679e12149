// Package redact takes the secrets out of addresses that are shown: in errors, logs, tables and
// JSON. Whoever prints an URL prints what [URL] returns of it.
package redact

import (
	"errors"
	"net/url"
	"regexp"
	"strings"
)

// hidden stands for a secret, as it does where Go shows an URL.
const hidden = "xxxxx"

// URL returns an URL, or a list of them, with its users but without their passwords. A user
// without a password is a token, and goes as well. Text that is no URL may still hold a password,
// and is treated alike.
func URL(list string) string {
	starts := regexp.MustCompile(`[A-Za-z][A-Za-z0-9+.-]*://`).FindAllStringIndex(list, -1)
	if len(starts) == 0 {
		return withoutPassword(list)
	}
	var shown strings.Builder
	shown.WriteString(withoutPassword(list[:starts[0][0]]))
	for i, at := range starts {
		end := len(list)
		if i+1 < len(starts) {
			end = starts[i+1][0]
		}
		shown.WriteString(list[at[0]:at[1]] + withoutPassword(list[at[1]:end]))
	}
	return shown.String()
}

// withoutPassword hides what stands before the last @: a password may hold one, and anything else
// that an address should not.
func withoutPassword(address string) string {
	at := strings.LastIndex(address, "@")
	if at < 0 {
		return address
	}
	if user, _, password := strings.Cut(address[:at], ":"); password {
		return user + ":" + hidden + address[at:]
	}
	return hidden + address[at:]
}

// Error returns an error without the URL that it repeats, as those of package net/url and
// net/http do.
func Error(err error) error {
	if u := (*url.Error)(nil); errors.As(err, &u) {
		return u.Err
	}
	return err
}
