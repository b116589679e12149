package peering

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"

	"tidemark/events"
	"tidemark/internal/auth/certificate"
	"tidemark/internal/auth/keys"
	"tidemark/internal/base/fault"
	"tidemark/services/policy/internal/state"
)

// A bootstrap token is one line of text:
//
//	tidemark1.BASE64URL(JSON of bootstrap)
//
// Until it expires, its bearer may make one site a peer of one pool. It carries a secret, of which the issuing site
// stores only the SHA-256.
const (
	tokenPrefix   = "tidemark1."
	tokenVersion  = 1
	tokenBytesMax = 4096
	secretBytes   = 32
)

// bootstrap is the content of a token.
type bootstrap struct {
	Version int            `json:"version"`
	Pool    string         `json:"pool"`
	Site    string         `json:"site"`
	UUID    string         `json:"uuid"`
	URL     string         `json:"url"`
	Token   string         `json:"token"`
	Secret  secret         `json:"secret"`
	Expires events.Instant `json:"expires"`
	// Seed is the seed of the key with which the bearer connects, if the site's NATS requires authentication. It is
	// separate from Secret, because Secret is sent over the wire.
	Seed secret `json:"seed,omitempty"`
	// Authority is that of [api.Endpoint].
	Authority string `json:"authority,omitempty"`
}

// secret is text that logs and errors must not show.
type secret string

// String hides the secret.
func (secret) String() string { return "(hidden)" }

// GoString hides the secret from %#v.
func (secret) GoString() string { return "(hidden)" }

// newSecret returns a random secret and its hash.
func newSecret() (secret, []byte, error) {
	var b [secretBytes]byte
	if _, err := rand.Read(b[:]); err != nil {
		return "", nil, fmt.Errorf("generate a secret: %w", err)
	}
	text := secret(base64.RawURLEncoding.EncodeToString(b[:]))
	return text, state.HashSecret(string(text)), nil
}

func (b bootstrap) encode() (string, error) {
	text, err := json.Marshal(b)
	if err != nil {
		return "", fmt.Errorf("encode token: %w", err)
	}
	return tokenPrefix + base64.RawURLEncoding.EncodeToString(text), nil
}

// decodeToken parses a token. Its errors never include the token.
func decodeToken(text string) (bootstrap, error) {
	text = strings.TrimSpace(text)
	bad := func(what string) (bootstrap, error) {
		return bootstrap{}, fault.New(fault.Usage, "this is not a bootstrap token: %s", what)
	}
	if len(text) > tokenBytesMax {
		return bad("it is too long")
	}
	body, ok := strings.CutPrefix(text, tokenPrefix)
	if !ok {
		return bad("it does not begin with " + tokenPrefix)
	}
	raw, err := base64.RawURLEncoding.Strict().DecodeString(body)
	if err != nil {
		return bad("it is damaged")
	}

	var b bootstrap
	dec := json.NewDecoder(bytes.NewReader(raw))
	dec.DisallowUnknownFields()
	if err := dec.Decode(&b); err != nil {
		return bootstrap{}, fault.New(fault.Usage, "this is not a bootstrap token: its content cannot be read").Because(fault.UnreadableToken)
	}
	if _, err := dec.Token(); !errors.Is(err, io.EOF) {
		return bad("something follows its content")
	}

	validNames := events.CheckName(b.Pool) == nil && events.CheckName(b.Site) == nil
	validIDs := state.IsID(b.UUID) && state.IsID(b.Token)
	switch {
	case b.Version != tokenVersion:
		return bad(fmt.Sprintf("its version is %d, but this program supports %d", b.Version, tokenVersion))
	case !validNames, !validIDs, b.Secret == "", b.Expires <= 0:
		return bad("a field is missing or wrong")
	}
	if err := cmp.Or(state.CheckURL(b.URL), checkAuthority(b.Authority)); err != nil {
		return bad(err.Error())
	}
	if _, err := b.key(); err != nil {
		return bad("its key cannot be read")
	}
	return b, nil
}

// key returns the key with which the bearer connects, or nil if the site needs no authentication.
func (b bootstrap) key() (*keys.Key, error) {
	if b.Seed == "" {
		return nil, nil //nolint:nilnil // no key is a key for everybody
	}
	return keys.Parse([]byte(b.Seed))
}

// createsPool reports whether importing the token into a pool that does not exist creates that pool. It does so only if
// the token is for a pool of that name and carries a certificate authority. With other tokens the import fails instead,
// and scripts rely on that error.
func (b bootstrap) createsPool(pool string) bool { return b.Authority != "" && b.Pool == pool }

// newTokenKey generates the key with which a token's bearer logs in to this site. It returns the public key, which the
// site stores, and the private seed, which goes into the token. Both are empty unless auth is set, which means that the
// site's NATS requires authentication.
func newTokenKey(auth bool) (public string, seed secret, err error) {
	if !auth {
		return "", "", nil
	}
	key, err := keys.New()
	if err != nil {
		return "", "", err
	}
	text, err := key.Seed()
	if err != nil {
		return "", "", fmt.Errorf("generate a key: %w", err)
	}
	return key.Public(), secret(text), nil
}

// isKey reports whether s is a public key or empty.
func isKey(s string) bool { return s == "" || keys.IsPublic(s) }

// checkAuthority returns an error unless text is the certificate of an authority, or empty.
func checkAuthority(text string) error {
	if text == "" {
		return nil
	}
	_, err := certificate.Only(text)
	return err
}
