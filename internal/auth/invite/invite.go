// Package invite encodes the access token that `access invite` prints. A token has all that its bearer needs to use a
// site: the addresses of its nodes, the authority of their certificates, and a key of its own. It is one line:
//
//	tidemark-access1.BASE64URL(JSON).CRC
//
// CRC is the CRC-32 of the JSON, as eight hexadecimal digits. It reveals a token that was cut or mistyped, and marks the
// token's end in a longer text. Readers skip unknown fields; the number in the prefix changes only if they must not.
//
// A token is a secret. No error of this package contains a part of it.
package invite

import (
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"tidemark/events"
	"tidemark/internal/auth/keys"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/textfile"
)

const (
	family     = keys.TokenPrefix
	prefix     = family + "1."
	peerPrefix = "tidemark1." // of the token that `mirror peer create-token` prints

	// TextBytesMax bounds the text that holds a token.
	TextBytesMax = 128 << 10
	// tokenBytesMax leaves room in the text for line breaks, and for UTF-16.
	tokenBytesMax = 48 << 10
	urlsMax       = 64
	crcDigits     = 8
)

// Token is the content of an access token.
type Token struct {
	Site string `json:"site"` // the site's name
	UUID string `json:"uuid"` // the site's
	Role string `json:"role"` // gateway, driver, operator, monitor or drill
	Name string `json:"name"` // of the key, in `access list`
	// URLs are the NATS addresses of the site's nodes.
	URLs []string `json:"urls"`
	// Authority holds the certificates in PEM that are trusted for this site alone. If it is empty, the site uses no TLS,
	// or certificates that the system trusts.
	Authority string `json:"authority,omitempty"`
	// Seed is that of the key. It is empty if the site requires no keys.
	Seed Secret `json:"seed,omitempty"`
}

// Secret is text that logs and errors must not show.
type Secret string

// String hides the secret.
func (Secret) String() string { return "(hidden)" }

// GoString hides the secret from %#v.
func (Secret) GoString() string { return "(hidden)" }

// URL returns all addresses in the form that a NATS client takes.
func (t Token) URL() string { return strings.Join(t.URLs, ",") }

// Key returns the token's key, or nil if it has none.
func (t Token) Key() (*keys.Key, error) {
	if t.Seed == "" {
		return nil, nil //nolint:nilnil // the site requires no key
	}
	return keys.Parse([]byte(t.Seed))
}

// Encode returns the token as one line, without a newline. It refuses a token that [Parse] would refuse.
func (t Token) Encode() (string, error) {
	if err := t.check(); err != nil {
		return "", fault.New(fault.Usage, "no access token can be made: %w", err)
	}
	content, err := json.Marshal(t)
	if err != nil {
		return "", fmt.Errorf("encode an access token: %w", err)
	}
	text := seal(content)
	if len(text) > tokenBytesMax {
		return "", fault.New(fault.Usage,
			"the access token would be longer than %d bytes: name a file with only the site's authority", tokenBytesMax)
	}
	return text, nil
}

func seal(content []byte) string {
	return prefix + base64.RawURLEncoding.EncodeToString(content) + "." + checksum(content)
}

func checksum(content []byte) string { return fmt.Sprintf("%08x", crc32.ChecksumIEEE(content)) }

// Is reports whether a text holds an access token, of any version and whether intact or not.
func Is(text string) bool { return marker().MatchString(unwrap(text)) }

func marker() *regexp.Regexp { return regexp.MustCompile(family + `[0-9]{1,3}\.`) }

// Parse finds the token in a text as people paste and save it: wrapped, indented, quoted, between other lines, or in
// the output of -o json. Its errors have the code [fault.Usage].
func Parse(text string) (Token, error) {
	t, err := parse(text)
	if err != nil {
		return Token{}, fault.New(fault.Usage, "%w", err)
	}
	return t, nil
}

// parse finds the access token in a pasted or saved text, decodes it, and validates its content. The text may be in
// UTF-16, and the token may be wrapped over several lines.
func parse(text string) (Token, error) {
	if len(text) > TextBytesMax {
		return Token{}, fmt.Errorf("this is not an access token: it is longer than %d bytes", TextBytesMax)
	}
	decoded, err := io.ReadAll(textfile.NewReader(strings.NewReader(text)))
	if err != nil {
		return Token{}, fmt.Errorf("this is not an access token: %w", err)
	}
	content, err := open(unwrap(string(decoded)))
	if err != nil {
		return Token{}, err
	}
	var t Token
	if json.Unmarshal(content, &t) != nil {
		return Token{}, errors.New("the access token's content cannot be read")
	}
	if err := t.check(); err != nil {
		return Token{}, fmt.Errorf("the access token is invalid: %w", err)
	}
	return t, nil
}

// unwrap removes the characters that terminals, mail programs and shells insert when they wrap a long line, so that a
// wrapped access token is in one piece again.
func unwrap(text string) string {
	return strings.Map(func(r rune) rune {
		invisible := unicode.IsSpace(r) || unicode.Is(unicode.Cf, r) || r == 0
		if invisible || r == '\\' || r == '>' { // a shell continues a line with \, and mail quotes it with >
			return -1
		}
		return r
	}, text)
}

// open finds the access token in a text, verifies the token's checksum, and returns the JSON that the token encodes.
// The text must hold exactly one token, and its white space must have been removed. A token has the form
// PREFIX.BASE64URL(JSON).CRC, and prefix includes the first dot.
func open(text string) ([]byte, error) {
	switch found := marker().FindAllString(text, 2); {
	case text == "":
		return nil, errors.New("there is no access token: the text is empty")
	case len(found) == 0 && strings.Contains(text, peerPrefix):
		return nil, errors.New("this is a peer token, which is for `tidemark mirror peer import-token`: an access token comes from `tidemark access invite`")
	case len(found) == 0:
		return nil, errors.New("this is not an access token, which begins with " + family + " and comes from `tidemark access invite`")
	case len(found) > 1:
		return nil, errors.New("there are several access tokens where one is expected")
	case found[0] != prefix:
		return nil, errors.New("the access token has a later format than this program reads: upgrade tidemark on this host")
	}

	_, rest, _ := strings.Cut(text, prefix)
	body, rest, _ := strings.Cut(rest, ".")
	if len(rest) < crcDigits {
		return nil, errors.New("the end of the access token is missing: copy the whole line")
	}
	content, err := base64.RawURLEncoding.DecodeString(body)
	if err != nil || len(body) > tokenBytesMax || checksum(content) != rest[:crcDigits] {
		return nil, errors.New("the access token is damaged or incomplete: copy the whole line again")
	}
	return content, nil
}

// check returns an error if a field of an access token is missing or malformed. It accepts any role that is a valid
// name, even an unknown role, because the site and not the token decides what a key may do.
func (t Token) check() error {
	names := []struct{ what, value string }{{"site", t.Site}, {"site's UUID", t.UUID}, {"role", t.Role}, {"name", t.Name}}
	for _, name := range names {
		if events.CheckName(name.value) != nil {
			return fmt.Errorf("its %s is missing or wrong", name.what)
		}
	}
	if len(t.URLs) == 0 || len(t.URLs) > urlsMax {
		return fmt.Errorf("it needs 1 to %d addresses", urlsMax)
	}
	if slices.ContainsFunc(t.URLs, func(s string) bool { return !IsURL(s) }) {
		return errors.New("an address is not of the form nats://HOST:PORT or tls://HOST:PORT")
	}
	if t.Authority != "" && !x509.NewCertPool().AppendCertsFromPEM([]byte(t.Authority)) {
		return errors.New("its authority holds no certificate")
	}
	if strings.Contains(t.Authority, "PRIVATE KEY") {
		return errors.New("its authority holds a private key")
	}
	if _, err := t.Key(); err != nil {
		return errors.New("its key cannot be read")
	}
	return nil
}

// IsURL reports whether s is a single NATS address that an access token can carry. It rejects an address with a user or
// a password, because those credentials do not belong to the token's recipient.
func IsURL(s string) bool {
	u, err := url.Parse(s)
	if err != nil || u.Hostname() == "" || u.User != nil {
		return false
	}
	knownScheme := slices.Contains([]string{"nats", "tls", "ws", "wss"}, u.Scheme)
	forbidden := func(r rune) bool { return r == ',' || r == ' ' || !unicode.IsPrint(r) }
	return knownScheme && !strings.ContainsFunc(s, forbidden)
}
