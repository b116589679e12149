// Package keys manages nkeys. A NATS server that has a key's public half admits any client with its seed. A seed is
// stored in a file that only its owner can read. It never crosses the wire, and nothing here prints it.
package keys

import (
	"bytes"
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"strings"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"tidemark/internal/auth/certificate"
	"tidemark/internal/auth/grants"
	"tidemark/internal/base/privatefile"
	"tidemark/internal/base/textfile"
)

// fileBytesMax bounds a file of credentials.
const fileBytesMax = 64 << 10

// Key is a user's key.
type Key struct {
	pair   nkeys.KeyPair
	public string
}

// New generates a key.
func New() (*Key, error) {
	pair, err := nkeys.CreateUser()
	if err != nil {
		return nil, fmt.Errorf("generate a key: %w", err)
	}
	return of(pair)
}

// TokenPrefix begins an access token, which users mistake for a key.
const TokenPrefix = "tidemark-access"

// Parse reads a user's seed, bare or in the format of a NATS .creds file. Its errors never contain the seed.
func Parse(text []byte) (*Key, error) {
	text = bytes.TrimSpace(text)
	pair, err := nkeys.ParseDecoratedUserNKey(text)
	if err != nil && bytes.HasPrefix(text, []byte(TokenPrefix)) {
		return nil, errors.New("it holds an access token, not a key: store it with `tidemark context add NAME --token-file FILE`")
	}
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
	if !IsPublic(public) {
		return nil, errors.New("the key is not an Ed25519 key, which is the only kind that Tidemark takes")
	}
	return &Key{pair, public}, nil
}

// Load reads a key from a file. Its error wraps [fs.ErrNotExist] if the file is missing.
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

// LoadOrCreate reads a key from a file, or generates and stores one if the file is missing. Concurrent processes end up
// with the same key.
func LoadOrCreate(file string) (*Key, error) {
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
		return nil, fmt.Errorf("store a key: %w", err)
	}
	return key, nil
}

// store writes the seed to a new file, atomically. It fails if the file exists.
func (k *Key) store(file string) error {
	seed, err := k.Seed()
	if err != nil {
		return err
	}
	return privatefile.Create(file, seed+"\n")
}

// Pairing derives a pairing key from the site's key k. A pairing key is the key with which the site logs in at one
// particular peer, and peer is that peer's UUID. Every node of the site derives the same key, so no node needs to store
// it. The result reveals nothing about k, or about the pairing key for another peer.
func (k *Key) Pairing(peer string) (*Key, error) {
	secret, err := k.pair.Seed()
	if err != nil {
		return nil, fmt.Errorf("derive a pairing key: %w", err)
	}
	// The two strings must never change. They determine the key, and peers have stored its public half.
	seed, err := hkdf.Key(sha256.New, secret, []byte("tidemark site"), "pairing key for "+peer, ed25519.SeedSize)
	if err != nil {
		return nil, fmt.Errorf("derive a pairing key: %w", err)
	}
	pair, err := nkeys.FromRawSeed(nkeys.PrefixByteUser, seed)
	if err != nil {
		return nil, fmt.Errorf("derive a pairing key: %w", err)
	}
	return of(pair)
}

// Pass derives the secret with which the site's followers prove their site to one peer. It depends on the peer's public
// key as well as its UUID, so a site that only states another's UUID gets a pass that is valid nowhere else.
func (k *Key) Pass(peer, peerKey string) (string, error) {
	secret, err := k.pair.Seed()
	if err != nil {
		return "", fmt.Errorf("derive a pass: %w", err)
	}
	pass, err := hkdf.Key(sha256.New, secret, []byte("tidemark site"), "pass for "+peer+" "+peerKey, sha256.Size)
	if err != nil {
		return "", fmt.Errorf("derive a pass: %w", err)
	}
	return hex.EncodeToString(pass), nil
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
func IsPublic(s string) bool { return grants.IsUserKey(s) }

// String returns the public half, so that the seed is never printed.
func (k *Key) String() string { return k.public }

// GoString is String.
func (k *Key) GoString() string { return k.public }

// Options returns the options of a connection that authenticates with the key and has a private inbox. It returns none
// for a nil key.
func (k *Key) Options() []nats.Option {
	if k == nil {
		return nil
	}
	return []nats.Option{nats.Nkey(k.public, k.Sign), PrivateInbox(grants.Inbox(k.public))}
}

// PrivateInbox returns the option that puts a connection's inboxes at a random subject below prefix. Any user can have
// a reply sent to an inbox that it can guess, and the client library numbers all inboxes of a process in one series,
// which every peer sees.
func PrivateInbox(prefix string) nats.Option {
	return func(o *nats.Options) error {
		o.InboxPrefix = prefix + "." + rand.Text()
		return nil
	}
}

// Credentials returns the options of a connection that authenticates with a file: a user's seed, or a .creds file of an
// account with JWTs.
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
	return []nats.Option{nats.UserJWT(jwtOf(file), signerOf(file)), PrivateInbox(grants.Inbox(key.public))}, nil
}

// jwtOf returns a callback that gives a NATS connection the JWT from a .creds file. The callback reads the file at each
// connect, because the file may have been renewed.
func jwtOf(file string) nats.UserJWTHandler {
	return func() (string, error) {
		text, err := textfile.File(file, fileBytesMax)
		if err != nil {
			return "", err
		}
		return nkeys.ParseDecoratedJWT([]byte(text))
	}
}

// signerOf returns a callback that signs a NATS server's login challenge with the key in a file. The callback reads the
// file each time, because the key may have been replaced.
func signerOf(file string) nats.SignatureHandler {
	return func(nonce []byte) ([]byte, error) {
		key, err := Load(file)
		if err != nil {
			return nil, err
		}
		return key.Sign(nonce)
	}
}

// FileError reports that a file has no usable credentials.
type FileError struct{ err error }

// Error implements error.
func (e *FileError) Error() string { return "credentials file: " + e.err.Error() }

// Unwrap returns the cause.
func (e *FileError) Unwrap() error { return e.err }

// Trust returns a TLS configuration that verifies a server's certificate against the authorities in a PEM file instead
// of the system's.
func Trust(file string) (*tls.Config, error) {
	pool, err := certificate.Authorities(file)
	if err != nil {
		return nil, &FileError{err}
	}
	return &tls.Config{RootCAs: pool, MinVersion: tls.VersionTLS12}, nil
}

// Trusting returns the option that verifies a server's certificate with trust, if the server presents one. It is
// for a connection that package bus or detour makes: [nats.Connect] would demand TLS with it.
func Trusting(trust *tls.Config) nats.Option {
	return func(o *nats.Options) error {
		o.TLSConfig = trust.Clone()
		return nil
	}
}

// isJWT reports whether a credentials file has a part that is marked as a JWT. Without this check, a bare seed would be
// parsed as a JWT.
func isJWT(text string) bool { return strings.Contains(text, "USER JWT") }
