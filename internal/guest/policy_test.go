package guest

import "testing"

func TestWithPolicy(t *testing.T) {
	t.Parallel()
	domainWith := func(label, driver string) string {
		return `<domain><metadata><t:guest xmlns:t="` + Namespace + `" directory="vms/web" gateway="/nbd"` + label + `/></metadata><devices>` +
			`<disk><driver error_policy='report'/><source file='/other'/><target dev='vdb'/></disk>` + "\n<!-- kept -->" +
			`<disk><driver name='qemu'` + driver + `/><source protocol='nbd' name='vms/web/vda'><host socket='/nbd'/></source><target dev='vda'/></disk></devices></domain>`
	}
	const none, noted, stop, report = ` policies="none"`, ` policies="vda=stop"`, ` error_policy="stop"`, ` error_policy='report'`
	for name, c := range map[string]struct{ from, policy, want string }{
		"no policy yet":           {domainWith(none, ""), policyStop, domainWith(noted, stop)},
		"the report of 0.4.0":     {domainWith("", report), policyStop, domainWith(noted, stop)},
		"a user's under 0.4.0":    {domainWith("", stop), "", domainWith(none, stop)},
		"a user's report":         {domainWith(none, report), policyStop, domainWith(none, report)},
		"changed by the user":     {domainWith(noted, report), policyStop, domainWith(none, report)},
		"a user's for reads":      {domainWith(none, ` rerror_policy='report'`), policyStop, domainWith(noted, ` rerror_policy='report'`+stop)},
		"as libvirt returns it":   {domainWith(noted, ` error_policy='stop'`), policyStop, domainWith(noted, ` error_policy='stop'`)},
		"for a record":            {domainWith(noted, stop), "", domainWith(none, "")},
		"a host gets its watcher": {domainWith(` policies="vda=report"`, report), policyStop, domainWith(noted, stop)},
		"malformed":               {"<domain><devices>", policyStop, "<domain><devices>"},
	} {
		if got := withPolicy(c.from, c.policy); got != c.want {
			t.Errorf("%s:\n got %s\nwant %s", name, got, c.want)
		}
	}
}

func TestOnlyAGuestThatIsResumedPauses(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		watched bool
		label   Label
		want    string
	}{{true, Label{}, policyStop}, {false, Label{}, policyReport}, {true, Label{Drill: true}, policyReport}, {true, Label{Backup: "latest"}, policyReport}} {
		if got := (&permits{watched: c.watched}).policy(c.label); got != c.want {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}

func TestLabelWithoutPolicies(t *testing.T) {
	t.Parallel()
	const card = `</disk><interface><mac address="52:54:00:00:00:01"/></interface><disk>`
	for label, old := range map[string]bool{``: true, `policies="vda=report"`: false} {
		d := runningWeb(t, label, card+`<driver error_policy="report"/>`)
		if !OwnsPolicy(d.text, "vda") || (d.portable() == d.text) != old || (len(d.unmarked) == 1) != old {
			t.Errorf("with %q: policies %v, traits %v, in the record %s", label, d.ownPolicies(), d.unmarked, d.portable())
		}
	}
}
