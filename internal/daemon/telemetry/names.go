package telemetry

import (
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
)

// requireKnownHost admits requests whose Host is an IP address, localhost, or one of names.
//
// This prevents DNS rebinding. Any web page that a browser on this host has loaded may send requests to its own domain
// name, and the owner of that name can point it at 127.0.0.1. The browser puts that name into Host, and an IP address
// cannot be redirected. Health requests are exempt, because they reveal nothing.
func requireKnownHost(names []string, h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		host := hostOf(r.Host)
		if !isHealthRequest(r) && host != "localhost" && net.ParseIP(host) == nil && !slices.Contains(names, host) {
			http.Error(w, fmt.Sprintf("this is not answered under the name %.100q: ask by address or as localhost, or start with --http-name", host), http.StatusForbidden)
			return
		}
		h.ServeHTTP(w, r)
	})
}

// hostOf returns the host of a request's Host, as names are compared: without its port,
// brackets and final dot.
func hostOf(host string) string {
	if name, _, err := net.SplitHostPort(host); err == nil {
		host = name
	}
	host = strings.TrimSuffix(strings.TrimPrefix(host, "["), "]")
	return strings.ToLower(strings.TrimSuffix(host, "."))
}

// isHealthRequest reports whether a request is for health or readiness.
func isHealthRequest(r *http.Request) bool {
	return r.URL.Path == "/healthz" || r.URL.Path == "/readyz"
}
