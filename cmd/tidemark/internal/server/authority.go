package server

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"time"

	"tidemark/internal/auth/certificate"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/privatefile"
	"tidemark/internal/base/textfile"
)

// authorityBytesMax is far above the size of the authority's file.
const authorityBytesMax = 64 << 10

// hasAuthority reports whether the site's own authority signs the certificate of NATS.
func (cfg *Config) hasAuthority() bool {
	return cfg.public.configured() && !cfg.auth.natsTLS.configured()
}

func (cfg *Config) authorityFile() string { return filepath.Join(cfg.data, certificate.AuthorityFile) }

// storedAuthority returns the content of the authority's file, or "" if the file cannot be read. storeAuthority then
// writes the file again.
func (cfg *Config) storedAuthority() string {
	text, _ := textfile.File(cfg.authorityFile(), authorityBytesMax)
	return text
}

// certificateHosts returns the names and addresses under which clients may reach the embedded server.
func (cfg *Config) certificateHosts() []string {
	local, _, _ := net.SplitHostPort(cfg.natsListen) // checked with the flags
	hosts := append(cfg.advertisedHosts(), cfg.public.host, local, "localhost", "127.0.0.1", "::1")
	hosts = slices.DeleteFunc(hosts, isWildcard)
	return slices.Compact(slices.Sorted(slices.Values(hosts)))
}

// deriveAuthority derives the site's certificate authority from the site's key, and uses the authority to sign the TLS
// certificate of the embedded NATS server. It does nothing without --listen, or if the operator has supplied a
// certificate. offered is the authority's certificate that another node of the cluster uses, or empty.
func (c *credentials) deriveAuthority(cfg *Config, offered string) error {
	if !cfg.hasAuthority() {
		return nil
	}
	stored := cfg.storedAuthority()
	if certificate.IsForeign(stored) {
		return fault.New(fault.Usage, "--listen writes the site's authority to %s, which holds another certificate: rename that file", cfg.authorityFile())
	}
	seed, err := c.dialer.Key.Seed()
	if err != nil {
		return fmt.Errorf("key of the site: %w", err)
	}
	now := time.Now()
	if c.authority, err = certificate.NewAuthority([]byte(seed), now, stored, offered); err != nil {
		return err
	}
	if c.natsTLS != nil {
		return c.natsTLS.Reissue(c.authority, now)
	}
	c.natsTLS, err = certificate.Issue("nats", c.authority, cfg.certificateHosts(), now)
	return err
}

// storeAuthority writes the certificate of the site's certificate authority into the data folder, where clients look
// for it next to the users' keys. If the site no longer has an authority, storeAuthority removes the file, because
// clients that trust the old authority would refuse the server. It does not remove a certificate that the operator has
// put there.
func (p *process) storeAuthority() error {
	file := p.cfg.authorityFile()
	text := p.creds.authority.PEM()
	if text == "" {
		if stored := p.cfg.storedAuthority(); stored == "" || certificate.IsForeign(stored) {
			return nil
		}
		if err := os.Remove(file); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("remove the certificate of the site's authority: %w", err)
		}
		return nil
	}
	// An unchanged file is not written again, so that a full disk does not prevent a restart.
	if stored, _ := os.ReadFile(file); string(stored) == text {
		return nil
	}
	err := privatefile.Replace(file, text)
	if err == nil {
		err = os.Chmod(file, 0o644) // it is no secret
	}
	if err != nil {
		return fmt.Errorf("write the certificate of the site's authority: %w", err)
	}
	p.log.Info("the certificate of the site's authority was written", "file", file, "authority", p.creds.authority.String())
	return nil
}
