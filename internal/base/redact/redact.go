// Package redact removes secrets from addresses before they appear in errors, logs, tables and JSON. Code that prints a
// URL must pass it through [URL].
package redact

import (
	"errors"
	"net/url"
	"regexp"
	"strings"
)

// hidden replaces a secret, as in package net/url.
const hidden = "xxxxx"

// URL returns a URL, or a list of URLs, with each password replaced by "xxxxx". User names stay visible. But a user
// name without a password serves as a secret token, so it is hidden too. Text that is not a URL may still contain a
// password, and is treated in the same way.
func URL(list string) string {
	schemes := regexp.MustCompile(`[A-Za-z][A-Za-z0-9+.-]*://`).FindAllStringIndex(list, -1)
	if len(schemes) == 0 {
		return withoutPassword(list)
	}

	// Each address reaches from its scheme to the next one.
	var shown strings.Builder
	shown.WriteString(withoutPassword(list[:schemes[0][0]]))
	for i, scheme := range schemes {
		end := len(list)
		if i+1 < len(schemes) {
			end = schemes[i+1][0]
		}
		shown.WriteString(list[scheme[0]:scheme[1]])
		shown.WriteString(withoutPassword(list[scheme[1]:end]))
	}
	return shown.String()
}

// withoutPassword hides the secret in an address without a scheme: the password in USER:PASSWORD@HOST, or the token in
// TOKEN@HOST. The secret reaches up to the last @, because a password may itself contain an @, or any other character
// that is invalid in an address.
func withoutPassword(address string) string {
	login, host, found := strings.CutLast(address, "@")
	if !found {
		return address
	}
	if user, _, password := strings.Cut(login, ":"); password {
		return user + ":" + hidden + "@" + host
	}
	return hidden + "@" + host
}

// Error strips the URL from an error of package net/url or net/http.
func Error(err error) error {
	if urlErr, ok := errors.AsType[*url.Error](err); ok {
		return urlErr.Err
	}
	return err
}
