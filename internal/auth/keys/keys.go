// Package keys keeps nkeys: whoever has the seed is let in at a NATS server that knows the
// public half. A seed stands in a file that only its owner can read. It never crosses the
// wire, and nothing here prints it.
package keys

import (
	"bytes"
	"crypto/tls"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"tidemark/internal/auth/certificate"
	"tidemark/internal/auth/grants"
	"tidemark/internal/base/textfile"
)

// fileBytesMax bounds a file of credentials.
const fileBytesMax = 64 << 10

// Key is a user's key.
type Key struct {
	pair   nkeys.KeyPair
	public string
}

// New draws a key.
func New() (*Key, error) {
	pair, err := nkeys.CreateUser()
	if err != nil {
		return nil, fmt.Errorf("draw a key: %w", err)
	}
	return of(pair)
}

// Parse reads the seed of a user, bare or as a NATS .creds file holds it. Its errors do not
// show it.
func Parse(text []byte) (*Key, error) {
	text = bytes.TrimSpace(text)
	pair, err := nkeys.ParseDecoratedUserNKey(text)
	if err != nil {
		return nil, errors.New("there is no user's seed (SU…) in it")
	}
	return of(pair)
}

func of(pair nkeys.KeyPair) (*Key, error) {
	public, err := pair.PublicKey()
	if err != nil {
		return nil, fmt.Errorf("read a key: %w", err)
	}
	return &Key{pair, public}, nil
}

// Load reads a key from a file; [fs.ErrNotExist] if it is missing.
func Load(file string) (*Key, error) {
	text, err := textfile.File(file, fileBytesMax)
	if err != nil {
		return nil, err
	}
	key, err := Parse([]byte(text))
	if err != nil {
		return nil, fmt.Errorf("key file %s: %w", file, err)
	}
	return key, nil
}

// Keep reads a key from a file, and draws one and keeps it there if the file is missing.
// Processes that do so at a time end up with the same one.
func Keep(file string) (*Key, error) {
	key, err := Load(file)
	if !errors.Is(err, fs.ErrNotExist) {
		return key, err
	}
	if key, err = New(); err != nil {
		return nil, err
	}
	if err := key.store(file); errors.Is(err, fs.ErrExist) {
		return Load(file)
	} else if err != nil {
		return nil, fmt.Errorf("keep a key: %w", err)
	}
	return key, nil
}

// store writes the seed under a name that nobody has yet: it is there as a whole, or not.
func (k *Key) store(file string) error {
	seed, err := k.Seed()
	if err != nil {
		return err
	}
	draft, err := os.CreateTemp(filepath.Dir(file), "."+filepath.Base(file)+"-*") // mode 0600
	if err != nil {
		return err
	}
	defer func() { _ = os.Remove(draft.Name()) }() // it has its own name by then
	_, err = draft.WriteString(seed + "\n")
	if err := errors.Join(err, draft.Sync(), draft.Close()); err != nil {
		return err
	}
	return os.Link(draft.Name(), file)
}

// Public returns the public half.
func (k *Key) Public() string { return k.public }

// Seed returns the seed, a secret.
func (k *Key) Seed() (string, error) {
	seed, err := k.pair.Seed()
	return string(seed), err
}

// Sign answers a server's challenge.
func (k *Key) Sign(nonce []byte) ([]byte, error) { return k.pair.Sign(nonce) }

// IsPublic reports whether s is the public half of a user's key.
func IsPublic(s string) bool { return nkeys.IsValidPublicUserKey(s) }

// String shows the public half; the seed is not to be printed.
func (k *Key) String() string { return k.public }

// GoString is String.
func (k *Key) GoString() string { return k.public }

// Options make a connection that comes in with the key, and takes its answers where nobody
// else may listen. Without a key there are none.
func (k *Key) Options() []nats.Option {
	if k == nil {
		return nil
	}
	return []nats.Option{nats.Nkey(k.public, k.Sign), nats.CustomInboxPrefix(grants.Inbox(k.public))}
}

// Credentials returns the options of a connection that comes in with a file: a user's seed,
// or a .creds file of an account with JWTs.
func Credentials(file string) ([]nats.Option, error) {
	text, err := textfile.File(file, fileBytesMax)
	if err != nil {
		return nil, &FileError{err}
	}
	key, err := Parse([]byte(text))
	if err != nil {
		return nil, &FileError{fmt.Errorf("%s: %w", file, err)}
	}
	if !isJWT(text) {
		return key.Options(), nil
	}
	return []nats.Option{nats.UserJWT(jwtOf(file), signerOf(file)), nats.CustomInboxPrefix(grants.Inbox(key.public))}, nil
}

// jwtOf reads a .creds file's JWT each time that the server asks for it: the file may have been
// renewed.
func jwtOf(file string) nats.UserJWTHandler {
	return func() (string, error) {
		text, err := textfile.File(file, fileBytesMax)
		if err != nil {
			return "", err
		}
		return nkeys.ParseDecoratedJWT([]byte(text))
	}
}

// signerOf answers a server's challenge with the key that a file holds at that moment.
func signerOf(file string) nats.SignatureHandler {
	return func(nonce []byte) ([]byte, error) {
		key, err := Load(file)
		if err != nil {
			return nil, err
		}
		return key.Sign(nonce)
	}
}

// FileError says that a file holds no credentials.
type FileError struct{ err error }

// Error implements error.
func (e *FileError) Error() string { return "credentials file: " + e.err.Error() }

// Unwrap returns why.
func (e *FileError) Unwrap() error { return e.err }

// Trust returns what a client checks a server's certificate with: the authorities in a file
// in PEM instead of the system's.
func Trust(file string) (*tls.Config, error) {
	pool, err := certificate.Authorities(file)
	if err != nil {
		return nil, &FileError{err}
	}
	return &tls.Config{RootCAs: pool, MinVersion: tls.VersionTLS12}, nil
}

// Trusting checks the certificate of a server that shows one.
func Trusting(trust *tls.Config) nats.Option {
	return func(o *nats.Options) error {
		o.TLSConfig = trust.Clone()
		return nil
	}
}

// isJWT reports whether a file of credentials has a part that is marked as a JWT: a bare seed
// would be read as one.
func isJWT(text string) bool { return strings.Contains(text, "USER JWT") }
