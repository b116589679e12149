package main

import (
	"strings"

	"github.com/spf13/pflag"

	"tidemark/internal/base/fault"
)

// flagNeed is a precondition of some flags of serve. Without it the flags would be ignored, although the operator
// expects them to apply.
type flagNeed struct {
	flags []string // names; one that ends in "-" is a prefix
	met   func(cfg *serveConfig) bool
	what  string // what is missing, and what to do about it
}

// flagNeeds lists the preconditions. The first that matches a flag applies. --nbd has none: a process without images
// opens no NBD listener, as its ready line shows.
func flagNeeds() []flagNeed {
	holds := func(cfg *serveConfig) bool { return cfg.serves(serviceJournal) || cfg.serves(serviceReplayer) }
	return []flagNeed{
		{[]string{"webhook-"}, func(cfg *serveConfig) bool { return len(cfg.webhooks.urls) > 0 }, "there is no --webhook"},
		{
			[]string{"webhook"},
			func(cfg *serveConfig) bool { return cfg.serves(serviceNotifier) },
			"webhooks are told by the notifier, which --services does not name: give it to the process that runs it",
		},
		{[]string{"journal-max-bytes", "nbd-tls-", "nbd-max-connections"}, holds, "this process runs neither journal nor replayer: give it to one that does"},
		{
			[]string{"journal-"},
			func(cfg *serveConfig) bool { return cfg.serves(serviceJournal) },
			"this process does not run the journal service: give it to the one that does",
		},
		{[]string{"guestbook"}, func(cfg *serveConfig) bool { return cfg.serves(servicePolicy) }, "this process does not run the policy service: give it to the one that does"},
		{[]string{"http-name"}, func(cfg *serveConfig) bool {
			return cfg.http != "" && cfg.auth.httpToken == "" && !cfg.auth.httpTLS.configured()
		}, "with a token or TLS, HTTP answers under every name"},
		{[]string{"http-"}, func(cfg *serveConfig) bool { return cfg.http != "" }, "--http is empty: nothing is served by HTTP"},
		{[]string{"nats-monitor"}, func(cfg *serveConfig) bool { return cfg.NATSURL != "" }, "NATS is embedded: name the outside server with --nats-url"},
		{[]string{"cluster-secret-file"}, func(cfg *serveConfig) bool { return cfg.cluster.listen != "" }, "there is no --cluster-listen"},
		{[]string{"failure-timeout"}, func(cfg *serveConfig) bool {
			return cfg.cluster.listen != "" || cfg.durability == durabilityQuorum
		}, "it is for clusters, and there is neither --cluster-listen nor --durability quorum"},
		{[]string{"auth", "nats-tls-"}, func(cfg *serveConfig) bool { return cfg.NATSURL == "" }, "NATS is not embedded: the server at --nats-url decides who comes in"},
	}
}

// checkUsed rejects given flags that this process would ignore.
func (cfg *serveConfig) checkUsed(given *pflag.FlagSet) (err error) {
	given.VisitAll(func(f *pflag.Flag) {
		for _, n := range flagNeeds() {
			if err == nil && f.Changed && n.matches(f.Name) {
				if !n.met(cfg) {
					err = fault.New(fault.Usage, "--%s would be ignored: %s", f.Name, n.what)
				}
				return
			}
		}
	})
	return err
}

func (n flagNeed) matches(flag string) bool {
	for _, name := range n.flags {
		if flag == name || strings.HasSuffix(name, "-") && strings.HasPrefix(flag, name) {
			return true
		}
	}
	return false
}
