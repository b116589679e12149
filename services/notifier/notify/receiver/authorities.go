package receiver

import (
	"crypto/x509"
	"os"
	"path/filepath"
)

// currentAuthorities reads the certificate authorities that this host trusts now. [x509.SystemCertPool] would not do,
// because it caches the authorities at its first call, and so misses any that were added later.
func currentAuthorities() *x509.CertPool {
	files := []string{"/etc/ssl/ca-bundle.pem", "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem", "/etc/ssl/cert.pem"}
	if file := os.Getenv("SSL_CERT_FILE"); file != "" {
		files = []string{file}
	}
	folders := []string{"/etc/ssl/certs", "/etc/pki/tls/certs"}
	if list := os.Getenv("SSL_CERT_DIR"); list != "" {
		folders = filepath.SplitList(list)
	}
	for _, folder := range folders {
		entries, _ := os.ReadDir(folder) // each distribution has only some of these places
		for _, e := range entries {
			files = append(files, filepath.Join(folder, e.Name()))
		}
	}
	pool := x509.NewCertPool()
	for _, file := range files {
		if text, err := os.ReadFile(file); err == nil {
			pool.AppendCertsFromPEM(text)
		}
	}
	return pool
}
