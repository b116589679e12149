// Package certificate keeps what a listener shows over TLS as its files have it: a certificate is
// renewed while the process serves. It says when one expires, and when that is to be told.
package certificate

import (
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"os"
	"sync/atomic"
	"time"

	"tidemark/internal/base/textfile"
)

// fileBytesMax bounds a file in PEM: some hold all authorities that a system trusts.
const fileBytesMax = 4 << 20

// Files name what a listener needs, in PEM.
type Files struct {
	Certificate, Key string
	// ClientAuthorities are those one of which must have signed a client's certificate; empty:
	// clients need none.
	ClientAuthorities string
}

// Certificate is that of a listener.
type Certificate struct {
	Listener string // nats, nbd or http
	files    Files
	now      atomic.Pointer[content]
}

// content is what the files held when they were read last.
type content struct {
	config *tls.Config
	life   Life
	digest [sha256.Size]byte
}

// Open reads the certificate of a listener.
func Open(listener string, files Files) (*Certificate, error) {
	c := &Certificate{Listener: listener, files: files}
	_, err := c.Reload()
	return c, err
}

// Config returns what the listener speaks: each connection gets what the files held last. Without
// a certificate that is plain text, nil.
func (c *Certificate) Config() *tls.Config {
	if c == nil {
		return nil
	}
	config := c.now.Load().config.Clone()
	config.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) { return c.now.Load().config, nil }
	return config
}

// Life returns from when until when the certificate is valid.
func (c *Certificate) Life() Life { return c.now.Load().life }

// Reload reads the files again, and reports whether they had changed. After an error what was
// read before stays.
func (c *Certificate) Reload() (changed bool, err error) {
	var texts [3][]byte
	digest := sha256.New()
	for i, file := range []string{c.files.Certificate, c.files.Key, c.files.ClientAuthorities} {
		if file == "" {
			continue
		}
		if texts[i], err = readPEM(file); err != nil {
			return false, err
		}
		_, _ = fmt.Fprintf(digest, "%d %s", len(texts[i]), texts[i]) // a hash takes everything
	}
	next := &content{digest: [sha256.Size]byte(digest.Sum(nil))}
	if before := c.now.Load(); before != nil && before.digest == next.digest {
		return false, nil
	}
	pair, err := tls.X509KeyPair(texts[0], texts[1])
	if err != nil {
		return false, fmt.Errorf("%s and %s: %w", c.files.Certificate, c.files.Key, err)
	}
	next.life = Life{pair.Leaf.NotBefore, pair.Leaf.NotAfter}
	next.config = &tls.Config{Certificates: []tls.Certificate{pair}, MinVersion: tls.VersionTLS12}
	if file := c.files.ClientAuthorities; file != "" {
		next.config.ClientAuth = tls.RequireAndVerifyClientCert
		if next.config.ClientCAs, err = pool(file, texts[2]); err != nil {
			return false, err
		}
	}
	c.now.Store(next)
	return true, nil
}

// Authorities reads the certificates of a file in PEM.
func Authorities(file string) (*x509.CertPool, error) {
	text, err := readPEM(file)
	if err != nil {
		return nil, err
	}
	return pool(file, text)
}

func pool(file string, text []byte) (*x509.CertPool, error) {
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(text) {
		return nil, fmt.Errorf("%s holds no certificate", file)
	}
	return pool, nil
}

// readPEM reads a file in PEM. What stands beside the blocks is not looked at, and may be in any
// encoding.
func readPEM(file string) ([]byte, error) {
	f, err := os.Open(file)
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }() // only read
	text, err := io.ReadAll(io.LimitReader(textfile.NewReader(f), fileBytesMax+1))
	if err != nil {
		return nil, err
	}
	if len(text) > fileBytesMax {
		return nil, fmt.Errorf("%s is longer than %d bytes", file, fileBytesMax)
	}
	return text, nil
}

// Life is the time in which a certificate is valid.
type Life struct{ From, Until time.Time }

// notice is how long before its end a certificate is told of.
const notice = 30 * 24 * time.Hour

// Due returns from when on it is to be renewed: a month before its end, or in the last third of
// a life that is short.
func (l Life) Due() time.Time { return l.Until.Add(-min(notice, l.Until.Sub(l.From)/3)) }

// Ails says what is wrong with a certificate at a moment, and whether clients refuse it; empty:
// nothing.
func (l Life) Ails(at time.Time) (what string, refused bool) {
	switch {
	case !at.Before(l.Until):
		return "it expired on " + day(l.Until), true
	case at.Before(l.From):
		return "it is not valid before " + l.From.Format(time.RFC3339) + ": is this host's clock right?", true
	case !at.Before(l.Due()):
		return "it expires on " + day(l.Until), false
	}
	return "", false
}

func day(at time.Time) string { return at.Format(time.DateOnly) }
