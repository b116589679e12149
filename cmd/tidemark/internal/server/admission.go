package server

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"tidemark/internal/auth/localusers"
	"tidemark/internal/guest/confine"
	"tidemark/internal/nbd"
)

// admissionFlags say which users may use the TCP listeners that ask for no key and no client certificate.
type admissionFlags struct {
	groups   []string
	insecure bool
	rule     localusers.Rule // set by check
}

func (a *admissionFlags) register(f *pflag.FlagSet) {
	f.StringSliceVar(&a.groups, "allow-group", nil, "`group` whose members may use the TCP listeners that ask for no key or client certificate, as root and this process's user may; may be repeated")
	f.BoolVar(&a.insecure, "insecure", false, "admit every client at the listeners that ask for no credentials, and allow them beyond this host")
}

// check looks the groups up.
func (a *admissionFlags) check() error {
	a.rule = localusers.Rule{All: a.insecure}
	for _, name := range a.groups {
		if strings.TrimSpace(name) == "" {
			continue
		}
		group, err := localusers.LookupGroup(name)
		if err != nil {
			return fmt.Errorf("--allow-group: %w", err)
		}
		a.rule.Groups = append(a.rule.Groups, group)
	}
	return nil
}

// nbdRule returns which users NBD serves over TCP. A client with a certificate needs no other right.
func (a *admissionFlags) nbdRule(tls tlsFlags) localusers.Rule {
	if tls.clientCA != "" {
		return localusers.Rule{All: true}
	}
	return a.rule
}

// nbdGuard returns the check of new NBD connections.
func (a *admissionFlags) nbdGuard(tls tlsFlags, log *slog.Logger) func(net.Conn) error {
	return a.nbdRule(tls).Guard(log.With("part", "nbd"))
}

// nbdAdmitsQemu reports whether the guests' qemus can use one of these NBD listeners, without a certificate.
func (a *admissionFlags) nbdAdmitsQemu(tls tlsFlags, listeners []net.Listener) bool {
	isTCP := func(l net.Listener) bool { return l.Addr().Network() == "tcp" }
	return tls.clientCA == "" && slices.ContainsFunc(listeners, isTCP) && a.rule.AdmitsQemu()
}

// admitsQemu reports whether the guests' qemus can use a TCP listener of the process, without credentials.
func (p *process) admitsQemu() bool {
	cfg := &p.cfg
	keyless := cfg.NATSURL == "" && !cfg.requiresAuth()
	secretless := cfg.cluster.listen != "" && cfg.cluster.secret == ""
	return cfg.admission.nbdAdmitsQemu(cfg.nbdTLS, p.nbd) || ((keyless || secretless) && cfg.admission.rule.AdmitsQemu())
}

// nbdScope returns the function that limits a guest's qemu to its own disks. A TCP listener that admits every client has no
// such limit.
func (a *admissionFlags) nbdScope(tls tlsFlags) func(context.Context, net.Conn) nbd.Scope {
	host, admitsAll := new(confine.Host), a.nbdRule(tls).All
	return func(ctx context.Context, conn net.Conn) nbd.Scope {
		if admitsAll && conn.LocalAddr().Network() == "tcp" {
			return nil
		}
		return host.Scope(ctx, conn)
	}
}

// natsRule returns which clients NATS serves without a key. They get every disk, so a guest's qemu is none of them.
func (a *admissionFlags) natsRule() localusers.Rule {
	rule := a.rule
	rule.Except = new(confine.Host).Refuse
	return rule
}
