package certificate

import (
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/hex"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"math/big"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"tidemark/internal/base/fault"
)

const (
	// AuthorityFile is the file in a data folder with the certificate of the site's own authority.
	AuthorityFile = "site-ca.pem"

	// organization is in the subject of every certificate that a site makes.
	organization = "Tidemark"

	authorityYears = 30
	// authorityBytesMax bounds the certificate of another site's authority, which is stored with the peer.
	authorityBytesMax = 2 << 10

	oneDay = 24 * time.Hour
	// clockSlack is how long before it is made a certificate is valid, for clients whose clocks are slow.
	clockSlack = oneDay
	// A leaf is replaced after leafInterval, long before [Validity.Due].
	leafValidity, leafInterval = 90 * oneDay, 30 * oneDay
)

// Authority is a site's own certificate authority. Its key is derived from a secret that all nodes of the site have, so
// they need not agree on it or store it. All certificates for one key have the same subject, and each of them verifies
// the same leaves.
type Authority struct {
	key         ed25519.PrivateKey
	certificate *x509.Certificate
}

// NewAuthority returns a site's certificate authority, whose key it derives from a secret that all nodes of the site
// share. known are existing certificates, in PEM. The authority reuses the first of them that is for the derived key
// and has not expired. If none qualifies, NewAuthority makes a new self-signed certificate.
func NewAuthority(secret []byte, now time.Time, known ...string) (*Authority, error) {
	// Nodes of all releases must derive the same authority. So never change these two strings, or the subject below.
	seed, err := hkdf.Key(sha256.New, secret, []byte("tidemark site"), "certificate authority", ed25519.SeedSize)
	if err != nil {
		return nil, fmt.Errorf("derive the key of the site's authority: %w", err)
	}
	key := ed25519.NewKeyFromSeed(seed)
	public := ed25519.PublicKey(key[ed25519.SeedSize:])

	for _, text := range known {
		if c, err := parseAuthority(text); err == nil && public.Equal(c.PublicKey) && now.Before(c.NotAfter) {
			return &Authority{key, c}, nil
		}
	}

	id := sha256.Sum256(public)
	today := now.UTC().Truncate(oneDay)
	template := &x509.Certificate{
		Subject:               pkix.Name{Organization: []string{organization}, CommonName: "site " + hex.EncodeToString(id[:8])},
		SubjectKeyId:          id[:20],
		SerialNumber:          big.NewInt(today.Unix()/int64(oneDay/time.Second) + 1),
		NotBefore:             today.Add(-clockSlack),
		NotAfter:              today.AddDate(authorityYears, 0, 1),
		IsCA:                  true,
		BasicConstraintsValid: true,
		MaxPathLenZero:        true,
		KeyUsage:              x509.KeyUsageCertSign,
	}
	c, err := sign(template, template, public, key)
	if err != nil {
		return nil, err
	}
	return &Authority{key, c}, nil
}

func sign(template, parent *x509.Certificate, public ed25519.PublicKey, key ed25519.PrivateKey) (*x509.Certificate, error) {
	der, err := x509.CreateCertificate(rand.Reader, template, parent, public, key)
	if err != nil {
		return nil, fmt.Errorf("sign a certificate: %w", err)
	}
	return x509.ParseCertificate(der)
}

// PEM returns the authority's certificate, which is no secret. It is empty for a nil Authority.
func (a *Authority) PEM() string {
	if a == nil {
		return ""
	}
	return encode(a.certificate)
}

// String names the authority, so that its key is never printed.
func (a *Authority) String() string { return a.certificate.Subject.CommonName }

// GoString is String.
func (a *Authority) GoString() string { return a.String() }

func encode(c *x509.Certificate) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Raw}))
}

// parseAuthority parses the certificate of a site's authority. The text must hold exactly one certificate in PEM, which
// must be that of a certificate authority. In the errors, "its" refers to the site.
func parseAuthority(text string) (*x509.Certificate, error) {
	if len(text) > authorityBytesMax {
		return nil, errors.New("its authority is too long")
	}
	block, rest := pem.Decode([]byte(text))
	if block == nil || strings.TrimSpace(string(rest)) != "" {
		return nil, errors.New("its authority is not one certificate")
	}
	c, err := x509.ParseCertificate(block.Bytes)
	if err != nil || !c.IsCA {
		return nil, errors.New("its authority cannot be read")
	}
	return c, nil
}

// IsForeign reports whether the first PEM block of a text is something that Tidemark has not made, such as a key or an
// operator's own certificate. Callers use it to avoid overwriting or removing such a file. It reports false for a text
// without a PEM block, and for a certificate that cannot be parsed.
func IsForeign(text string) bool {
	block, _ := pem.Decode([]byte(text))
	if block == nil {
		return false
	}
	if block.Type != "CERTIFICATE" {
		return true
	}
	c, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		return false
	}
	madeBySite := c.PublicKeyAlgorithm == x509.Ed25519 && slices.Contains(c.Subject.Organization, organization)
	return !madeBySite
}

// Only returns a client's TLS configuration that trusts one site's authority, given in PEM, and no other.
func Only(authority string) (*tls.Config, error) {
	c, err := parseAuthority(authority)
	if err != nil {
		return nil, err
	}
	trusted := x509.NewCertPool()
	trusted.AddCert(c)
	return &tls.Config{RootCAs: trusted, MinVersion: tls.VersionTLS12}, nil
}

// Beside returns a client's TLS configuration that trusts only the site's own certificate authority. It reads the
// authority from the [AuthorityFile] in the same folder as keyFile, a user's key. If there is no such file, it returns
// nil and no error.
func Beside(keyFile string) (*tls.Config, error) {
	trusted, err := Authorities(filepath.Join(filepath.Dir(keyFile), AuthorityFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil //nolint:nilnil // the site has no authority of its own
	} else if err != nil {
		return nil, fault.New(fault.Usage, "the site's authority: %w", err)
	}
	return &tls.Config{RootCAs: trusted, MinVersion: tls.VersionTLS12}, nil
}

// issuer makes the leaves of one listener.
type issuer struct {
	authority *Authority
	hosts     []string // names and addresses
}

// Issue returns a listener's certificate for some host names and addresses. [Watch] renews it. Its key is only in
// memory.
func Issue(listener string, a *Authority, hosts []string, now time.Time) (*Certificate, error) {
	c := &Certificate{Listener: listener}
	return c, c.issue(&issuer{a, hosts}, now)
}

// Reissue replaces a certificate of [Issue] by one of another authority. It must not be called during [Watch].
func (c *Certificate) Reissue(a *Authority, now time.Time) error {
	return c.issue(&issuer{a, c.current.Load().issuer.hosts}, now)
}

// issue generates a new key, and has the site's authority sign a server certificate (a leaf) for that key and for the
// hosts that by lists. The listener presents the new certificate from now on.
func (c *Certificate) issue(by *issuer, now time.Time) error {
	public, private, err := ed25519.GenerateKey(nil)
	if err != nil {
		return fmt.Errorf("generate the key of a certificate: %w", err)
	}
	template := &x509.Certificate{
		Subject:     pkix.Name{Organization: []string{organization}, CommonName: c.Listener},
		NotBefore:   now.Add(-clockSlack),
		NotAfter:    now.Add(leafValidity),
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	if end := by.authority.certificate.NotAfter; end.Before(template.NotAfter) {
		// The leaf ends with its authority, so the warning about an expiring certificate covers the authority too.
		template.NotAfter = end
	}
	for _, host := range by.hosts {
		if ip, err := netip.ParseAddr(host); err == nil {
			template.IPAddresses = append(template.IPAddresses, ip.AsSlice())
		} else {
			template.DNSNames = append(template.DNSNames, strings.TrimSuffix(host, "."))
		}
	}

	leaf, err := sign(template, by.authority.certificate, public, by.authority.key)
	if err != nil {
		return err
	}
	pair := tls.Certificate{Certificate: [][]byte{leaf.Raw}, PrivateKey: private, Leaf: leaf}
	c.current.Store(&content{
		config:   &tls.Config{Certificates: []tls.Certificate{pair}, MinVersion: tls.VersionTLS12},
		validity: Validity{From: leaf.NotBefore, Until: leaf.NotAfter},
		issuer:   by,
	})
	return nil
}

// refresh brings a listener's certificate up to date, and reports whether the certificate has changed. A certificate
// from files is read again. A certificate that the site's own authority has issued is replaced once it is leafInterval
// old, unless it already lasts as long as the authority. It is also replaced if it is not valid yet, which means that
// the clock was set back.
func (c *Certificate) refresh(now time.Time) (changed bool, err error) {
	current := c.current.Load()
	if current.issuer == nil {
		return c.Reload()
	}
	age := now.Sub(current.validity.From)
	extendable := current.validity.Until.Before(current.issuer.authority.certificate.NotAfter) // no leaf outlasts its authority
	due := age >= leafInterval && extendable
	clockSetBack := age < 0
	if !due && !clockSetBack {
		return false, nil
	}
	err = c.issue(current.issuer, now)
	return err == nil, err
}

// Anchor returns what a client needs to verify this listener, at whichever address the client reaches it. trusted is
// the certificate to trust, in PEM: the site's authority if that has issued the listener's certificate, and otherwise
// the listener's certificate itself. serverName is a name or an address for which the listener's certificate is valid,
// or empty if it lists none.
func (c *Certificate) Anchor() (trusted, serverName string) {
	current := c.current.Load()
	leaf := current.config.Certificates[0].Leaf
	if len(leaf.DNSNames) > 0 {
		serverName = strings.Replace(leaf.DNSNames[0], "*", "any", 1) // a name that a wildcard matches
	} else if len(leaf.IPAddresses) > 0 {
		serverName = leaf.IPAddresses[0].String()
	}
	if current.issuer != nil {
		return current.issuer.authority.PEM(), serverName
	}
	return encode(leaf), serverName
}
