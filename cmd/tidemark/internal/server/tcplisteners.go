package server

// This file says which TCP listeners without keys a process would open, for `tidemark config refusals`. It checks the
// settings as a start does, but reads no key or certificate, whose path may be valid only inside the unit.

import (
	"cmp"
	"slices"
	"strings"

	"tidemark/cmd/tidemark/internal/restartcheck"
)

// Listeners returns the TCP listeners of serve that may refuse a user, or why serve would not start.
func (cfg *Config) Listeners() ([]restartcheck.Listener, error) {
	if err := cfg.check(); err != nil {
		return nil, err
	}
	all, err := cfg.admission.nbdListeners(cfg.nbd, cfg.nbdTLS)
	if cfg.NATSURL == "" && !cfg.requiresAuth() {
		all = append(all, restartcheck.Listener{
			Protocol: "NATS", Address: cfg.natsListen, Users: cfg.admission.rule,
			WayIn: "name a group of the user with --allow-group, or require keys with --listen, and give the client one",
		})
	}
	if cfg.cluster.listen != "" && cfg.cluster.secretFile == "" {
		all = append(all, restartcheck.Listener{
			Protocol: "cluster", Address: cfg.cluster.listen, Users: cfg.admission.rule,
			WayIn: "name a group of the user with --allow-group, or give all nodes one --cluster-secret-file",
		})
	}
	return all, err
}

// Listeners returns the gateway's TCP listeners for NBD, or why it would not start. passed has the addresses of those that
// the service manager passes.
func (cfg *Gateway) Listeners(passed []string) ([]restartcheck.Listener, error) {
	return cfg.admission.nbdListeners(slices.Concat(passed, cfg.nbd), cfg.nbdTLS)
}

// Listeners returns the TCP listeners of backup serve, or why it would not start.
func (cfg *Backups) Listeners() ([]restartcheck.Listener, error) {
	return cfg.admission.nbdListeners(cfg.nbd, cfg.nbdTLS)
}

func (a *admissionFlags) nbdListeners(addresses []string, tls tlsFlags) (all []restartcheck.Listener, err error) {
	const wayIn = "connect to the gateway's unix socket, as guests should; or name a group of the user with --allow-group; " +
		"or require client certificates with --nbd-tls-client-ca"
	err = cmp.Or(tls.check(), a.check())
	for _, address := range addresses {
		err = cmp.Or(err, checkNBD(address, a.nbdRule(tls)))
		if !strings.HasPrefix(address, UnixPrefix) {
			all = append(all, restartcheck.Listener{Protocol: "NBD", Address: address, Users: a.nbdRule(tls), WayIn: wayIn})
		}
	}
	return all, err
}
