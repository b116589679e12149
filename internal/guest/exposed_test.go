package guest

import (
	"fmt"
	"testing"
)

// runningWeb returns a protected domain. policies is the label's attribute, and disk the content of its one protected disk.
func runningWeb(t *testing.T, policies, disk string) domain {
	t.Helper()
	d, err := parseDomain(fmt.Sprintf(`<domain><name>web</name><uuid>%s</uuid>
		<metadata><guest xmlns="%s" directory="vms/web" gateway="/gateway" uuid="%[1]s" %[3]s/></metadata><devices>
		<disk><source file="/scratch"/><target dev="vdb"/><alias name="virtio-disk1"/></disk>
		<disk>%s<source protocol="nbd" name="vms/web/vda"><host socket="/gateway"/></source><target dev="vda"/><alias name="virtio-disk0"/></disk>
		</devices></domain>`, webUUID, Namespace, policies, disk))
	if err != nil {
		t.Fatal(err)
	}
	return d
}

func TestWhichGuestsAreExposed(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		policies, disk string
		fails, exposed bool
	}{
		"libvirt's default":      {`policies="none"`, ``, true, true},
		"Tidemark's stop":        {`policies="vda=stop"`, `<driver error_policy="stop"/>`, false, false},
		"Tidemark's report":      {`policies="vda=report"`, `<driver error_policy="report"/>`, true, true},
		"the report of 0.4.0":    {``, `<driver error_policy="report"/>`, true, true},
		"the user's report":      {`policies="none"`, `<driver error_policy="report"/>`, true, false},
		"the user's read policy": {`policies="none"`, `<driver rerror_policy="report"/>`, true, false},
		"it reconnects":          {`policies="none"`, `<source><reconnect delay="300"/></source>`, false, true},
		"an NVMe disk":           {`policies="none"`, `<target bus="nvme"/>`, true, false},
		"a drill":                {`drill="true"`, `<driver error_policy="report"/>`, false, false},
	} {
		if d := runningWeb(t, c.policies, c.disk); d.failsAtRestart() != c.fails || d.exposed() != c.exposed {
			t.Errorf("%s: fails at a restart: %t, exposed: %t", name, d.failsAtRestart(), d.exposed())
		}
	}
}
