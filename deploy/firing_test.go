//go:build long

package deploy_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/internal/harness/alerting"
	"tidemark/internal/status/condition"
)

// lasting returns a phase with a target for each text. "down" is a target that does not answer.
func lasting(period time.Duration, targets ...string) alerting.Phase {
	p := alerting.Phase{Lasts: period}
	for i, metrics := range targets {
		s := alerting.Scrape{Job: "storage", Instance: fmt.Sprint("n", i), Down: metrics == "down"}
		if !s.Down {
			s.Metrics = strings.ReplaceAll(metrics, ";", "\n") + "\n"
		}
		p.Scrapes = append(p.Scrapes, s)
	}
	return p
}

// The cases are those that a real site does not easily produce; e2e raises the conditions for real.
func TestWhichAlertsFire(t *testing.T) {
	rules, err := alerting.Load(alertsFile)
	if err != nil {
		t.Fatal(err)
	}
	const (
		process = `tidemark_build_info{version="x"} 1`
		splitA  = `tidemark_condition{site="east",condition="split_brain",subject="vms/a",directory="vms/a"} 1`
		splitB  = `tidemark_condition{site="east",condition="split_brain",subject="vms/b",directory="vms/b"} 1`
		alone   = `tidemark_node_info{site="east"} 1` // without a notifier
		east    = alone + `;tidemark_conditions_assessed_timestamp_seconds{site="east"} 1e12;`
		west    = `tidemark_node_info{site="west"} 1;tidemark_conditions_assessed_timestamp_seconds{site="west"} 1e12;`
		hostA   = east + `tidemark_split_brain{directory="vms/a"} 1`
		silentA = `tidemark_replica_state{directory="vms/a",state="unheard"} 1`
		faulty  = `tidemark_condition{site="east",condition="copy_faulty",subject="n3"} 1`
		blind   = `tidemark_condition{site="east",condition="monitoring_blind",subject="policy"} 1`
		unheard = `tidemark_condition{site="east",condition="replica_unheard",subject="site west"} 1`
		stale   = `tidemark_conditions_assessed_timestamp_seconds{site="east"} 1`
		long    = 3 * time.Minute
	)
	type phases = []alerting.Phase
	cases := map[string]struct {
		past phases
		want string
	}{
		"three notifiers":           {phases{lasting(long, splitA, splitA, splitA)}, "SplitBrain"},
		"a host says the same":      {phases{lasting(long, splitA, hostA)}, "SplitBrain"},
		"a host knows one of two":   {phases{lasting(long, splitA+";"+splitB, hostA)}, "SplitBrain SplitBrain"},
		"the monitor is late":       {phases{lasting(long, splitA, hostA), lasting(15*time.Second, splitA, east)}, ""},
		"a site and its directory":  {phases{lasting(long, unheard, east+silentA)}, "ReplicaUnheard"},
		"too short":                 {phases{lasting(45*time.Second, unheard)}, ""},
		"a process is down":         {phases{lasting(long, process), lasting(24*time.Hour, "down")}, "ProcessDown"},
		"a target has vanished":     {phases{lasting(long, process), lasting(long)}, "ProcessDown"},
		"it was removed long ago":   {phases{lasting(long, process), lasting(2 * time.Hour)}, ""},
		"a restart":                 {phases{lasting(long, process), lasting(30*time.Second, "down")}, ""},
		"another program is down":   {phases{lasting(long, process, "other 1"), lasting(long, process, "down")}, ""},
		"the monitor hangs":         {phases{lasting(long, stale)}, "MonitoringBlind"},
		"the monitor says it fails": {phases{lasting(long, stale+";"+blind)}, "MonitoringBlind"},
		"no notifier":               {phases{lasting(long, alone)}, "MonitoringBlind"},
		"none at one of two sites":  {phases{lasting(long, alone, west)}, "MonitoringBlind"},
		"two sites are blind":       {phases{lasting(long, blind, `tidemark_conditions_assessed_timestamp_seconds{site="west"} 1`)}, "MonitoringBlind MonitoringBlind"},
		"another site's directory":  {phases{lasting(long, splitA, west+`tidemark_split_brain{directory="vms/a"} 1`)}, "SplitBrain SplitBrain"},
		"another site's replica":    {phases{lasting(long, unheard, west+silentA)}, "ReplicaUnheard ReplicaUnheard"},
		"another site's copies":     {phases{lasting(2*long, faulty, west+`tidemark_policy_copies{state="gone"} 1`)}, "CopyFaulty CopyFaulty"},
		"another peer":              {phases{lasting(long, `tidemark_condition{site="east",condition="peer_unreachable",subject="site north"} 1`, east+silentA)}, "PeerUnreachable ReplicaUnheard"},
		"a refusal is worse than an expiry": {phases{lasting(long, `tidemark_condition{site="east",condition="certificate_refused",subject="n1"} 1`,
			east+`tidemark_certificate_expiry_timestamp_seconds 2;tidemark_certificate_renewal_timestamp_seconds 1`)}, "CertificateExpires CertificateRefused"},
		"a site refuses the gateway": {phases{lasting(long, `tidemark_gateway_site_state{url="u",state="key_refused"} 1`)}, "GatewayRefused"},
		"a gateway is cut off":       {phases{lasting(long, `tidemark_gateway_site_state{url="u",state="unreachable"} 1`)}, "GatewayCutOff"},
		"a gateway has lost writes":  {phases{lasting(long, `tidemark_gateway_losses 1;tidemark_gateway_site_state{state="connected"} 1`)}, "GatewayLoss"},
	}
	for _, c := range condition.All() {
		if c.From != condition.Scrapes {
			each := cases[""]
			each.past, each.want = phases{lasting(c.For*5/4+time.Minute, fmt.Sprintf(`tidemark_condition{condition=%q,subject="x"} 1`, c.Name))}, c.Alert
			cases[string(c.Name)] = each
		}
	}
	for name, c := range cases {
		firing, err := alerting.Firing(t.Context(), rules, c.past...)
		var names []string
		for _, alert := range firing {
			names = append(names, alert["alertname"])
		}
		if slices.Sort(names); err != nil || strings.Join(names, " ") != c.want {
			t.Errorf("%s: %v (%v), want %q", name, firing, err, c.want)
		}
	}
}
