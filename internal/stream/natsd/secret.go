package natsd

import (
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/hex"
	"fmt"
	"time"
)

// routeHost is the name in each server's certificate. A certificate proves that its server has the secret, not where it
// runs.
const routeHost = "node.tidemark.invalid"

// derive derives 32 bytes from a secret, different for each purpose. Servers of all versions must agree on them.
func derive(secret, purpose string) []byte {
	key, _ := hkdf.Key(sha256.New, []byte(secret), []byte("tidemark cluster"), purpose, ed25519.SeedSize) // fails only for a longer key
	return key
}

func routePassword(secret string) string { return hex.EncodeToString(derive(secret, "route password")) }

// routeTLS is mutual TLS under an authority that each server derives from the secret, and with which it signs a new
// certificate for itself at each start. Validity is checked at a fixed instant, so clocks do not matter.
func routeTLS(secret, node string) (*tls.Config, error) {
	instant := time.Date(2001, time.January, 1, 0, 0, 0, 0, time.UTC)
	signer := ed25519.NewKeyFromSeed(derive(secret, "route authority"))
	sign := func(c, by *x509.Certificate, key any) (*x509.Certificate, error) {
		c.NotBefore, c.NotAfter = instant.Add(-time.Hour), instant.Add(time.Hour)
		der, err := x509.CreateCertificate(rand.Reader, c, by, key, signer)
		if err != nil {
			return nil, fmt.Errorf("make a certificate for the cluster: %w", err)
		}
		return x509.ParseCertificate(der)
	}
	root := &x509.Certificate{
		Subject: pkix.Name{Organization: []string{"Tidemark cluster"}}, IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	authority, err := sign(root, root, signer.Public())
	if err != nil {
		return nil, err
	}
	public, private, err := ed25519.GenerateKey(nil)
	if err != nil {
		return nil, err
	}
	own, err := sign(&x509.Certificate{
		Subject: pkix.Name{CommonName: node}, DNSNames: []string{routeHost}, KeyUsage: x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}, authority, public)
	if err != nil {
		return nil, err
	}
	trusted := x509.NewCertPool()
	trusted.AddCert(authority)
	return &tls.Config{
		MinVersion: tls.VersionTLS13, ServerName: routeHost, Time: func() time.Time { return instant },
		Certificates: []tls.Certificate{{Certificate: [][]byte{own.Raw}, PrivateKey: private, Leaf: own}},
		RootCAs:      trusted, ClientCAs: trusted, ClientAuth: tls.RequireAndVerifyClientCert,
	}, nil
}
