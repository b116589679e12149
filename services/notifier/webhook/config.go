package webhook

import (
	"bytes"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// Config configures the deliveries.
type Config struct {
	Endpoints []Endpoint
	// Secrets are the signing keys, at least one if there are endpoints. Each signs every delivery, so that keys can be
	// rotated.
	Secrets []Secret
	// AllowPrivate allows connections to addresses that are not public.
	AllowPrivate bool
	// GiveUp is how long an event is retried; zero means [DefaultGiveUp].
	GiveUp time.Duration
}

// DefaultGiveUp outlasts a weekend.
const DefaultGiveUp = 72 * time.Hour

// Endpoint is a URL that receives events.
type Endpoint struct {
	url string
	// Name is a hash of the URL, which may be a secret itself: 16 hexadecimal digits.
	Name string
	Host string // and port, if the URL names one
}

// String names the endpoint without its URL.
func (e Endpoint) String() string { return e.Name + " at " + e.Host }

const nameDigits = 16

// ParseEndpoint validates the URL of a webhook. Unless allowPrivate is set, it refuses an IP address that is not
// public, and requires https. A delivery contains no credentials, but with plain http an eavesdropper could read the
// site's events.
func ParseEndpoint(raw string, allowPrivate bool) (Endpoint, error) {
	u, err := url.Parse(raw)
	switch {
	case err != nil:
		return Endpoint{}, errors.New("it is not a URL") // the parser's error would reveal the URL
	case u.Hostname() == "" || u.Opaque != "":
		return Endpoint{}, errors.New("it names no host: write it like https://hooks.example.com/tidemark")
	case u.Port() != "" && !isPort(u.Port()):
		return Endpoint{}, fmt.Errorf("port %s: it must be from 1 to 65535", u.Port())
	case u.Scheme != "https" && u.Scheme != "http":
		return Endpoint{}, fmt.Errorf("scheme %q: it is https", u.Scheme)
	case u.Scheme == "http" && !allowPrivate:
		return Endpoint{}, fmt.Errorf("http to %s is not encrypted: use https, or allow private networks with --webhook-allow-private", u.Host)
	case u.User != nil:
		return Endpoint{}, fmt.Errorf("the URL at %s contains a user name: deliveries are signed instead", u.Host)
	case u.Fragment != "":
		return Endpoint{}, fmt.Errorf("the URL at %s contains a fragment, which is not sent", u.Host)
	}
	if addr, err := netip.ParseAddr(u.Hostname()); err == nil && !allowPrivate && !Public(addr) {
		return Endpoint{}, &BlockedError{addr}
	}
	sum := sha256.Sum256([]byte(raw))
	return Endpoint{url: raw, Name: hex.EncodeToString(sum[:])[:nameDigits], Host: u.Host}, nil
}

func isPort(text string) bool {
	port, err := strconv.ParseUint(text, 10, 16)
	return err == nil && port > 0
}

// Secret is a key that deliveries are signed with. Formatting it does not reveal the key.
type Secret struct{ key []byte }

// String hides the key.
func (Secret) String() string { return secretPrefix + "…" }

// GoString hides the key.
func (s Secret) GoString() string { return s.String() }

// The format of a secret, as in Standard Webhooks.
const (
	secretPrefix   = "whsec_"
	secretBytesMin = 24
	secretBytesMax = 64
	secretsMax     = 4
)

// ParseSecrets parses a file with one secret on each line: whsec_ and the base64 of 24 to 64 random bytes. Its errors
// never include the content.
func ParseSecrets(text []byte) ([]Secret, error) {
	var all []Secret
	for line := range bytes.Lines(text) {
		line = bytes.TrimSpace(line)
		if len(line) == 0 {
			continue
		}
		encoded, ok := strings.CutPrefix(string(line), secretPrefix)
		key, err := base64.StdEncoding.DecodeString(encoded)
		rightLength := len(key) >= secretBytesMin && len(key) <= secretBytesMax
		if !ok || err != nil || !rightLength {
			return nil, fmt.Errorf("a line of it is no secret: %s and the base64 of %d to %d random bytes",
				secretPrefix, secretBytesMin, secretBytesMax)
		}
		all = append(all, Secret{key})
	}
	if len(all) == 0 || len(all) > secretsMax {
		return nil, fmt.Errorf("it holds %d secrets: 1 to %d, one on each line", len(all), secretsMax)
	}
	return all, nil
}

// reserved lists the ranges that look like global unicast but are not on the public Internet, based on IANA's
// registries of special-purpose addresses.
func reserved() []netip.Prefix {
	return []netip.Prefix{
		netip.MustParsePrefix("0.0.0.0/8"),
		netip.MustParsePrefix("100.64.0.0/10"),    // carrier-grade NAT; metadata at Alibaba
		netip.MustParsePrefix("168.63.129.16/32"), // metadata at Azure
		netip.MustParsePrefix("192.0.0.0/24"),     // metadata at Oracle
		netip.MustParsePrefix("192.0.2.0/24"),
		netip.MustParsePrefix("192.88.99.0/24"),
		netip.MustParsePrefix("198.18.0.0/15"),
		netip.MustParsePrefix("198.51.100.0/24"),
		netip.MustParsePrefix("203.0.113.0/24"),
		netip.MustParsePrefix("240.0.0.0/4"),
		netip.MustParsePrefix("2001::/23"), // Teredo, ORCHID, benchmarks
		netip.MustParsePrefix("2001:db8::/32"),
		netip.MustParsePrefix("2002::/16"), // 6to4: another IPv4 address inside
		netip.MustParsePrefix("3fff::/20"),
	}
}

// Public reports whether an address, in any notation, is on the public Internet: not private, loopback, link-local
// (where clouds serve metadata), unique-local, multicast, carrier-grade NAT or reserved.
func Public(addr netip.Addr) bool {
	addr = addr.Unmap().WithZone("")
	if embedded, ok := nat64Target(addr); ok {
		addr = embedded
	}
	if !addr.IsGlobalUnicast() || addr.IsPrivate() {
		return false
	}
	if addr.Is6() && !netip.MustParsePrefix("2000::/3").Contains(addr) {
		return false
	}
	return !slices.ContainsFunc(reserved(), func(p netip.Prefix) bool { return p.Contains(addr) })
}

// nat64Target returns the IPv4 address to which a NAT64 gateway translates an address.
func nat64Target(addr netip.Addr) (netip.Addr, bool) {
	if !netip.MustParsePrefix("64:ff9b::/96").Contains(addr) {
		return netip.Addr{}, false
	}
	b := addr.As16()
	return netip.AddrFrom4([4]byte(b[12:])), true
}

// BlockedError reports a refused connection to an address that is not public.
type BlockedError struct{ Address netip.Addr }

// Error implements error.
func (e *BlockedError) Error() string {
	return fmt.Sprintf("%s is no public address: --webhook-allow-private allows it", e.Address)
}

// refusePrivate is a [net.Dialer.Control]. It checks each resolved address just before the connection is made.
func refusePrivate(_, address string, _ syscall.RawConn) error {
	to, err := netip.ParseAddrPort(address)
	if err != nil {
		return fmt.Errorf("address %q: %w", address, err)
	}
	if !Public(to.Addr()) {
		return &BlockedError{to.Addr()}
	}
	return nil
}
