package move

import (
	"slices"
	"strings"
	"testing"

	"tidemark/internal/guest/hypervisor"
)

func TestDeniedSocketNamesItsCauses(t *testing.T) {
	const (
		enforcing = "SELinux is enforcing, so"
		perhaps   = "if SELinux is enforcing"
		chown     = "`chown qemu '/run/our gateway'`"
		anyUser   = "make its user"
		appArmor  = "AppArmor"
		modes     = "check the modes"
	)
	redHat := hypervisor.Confinement{User: "qemu", SELinux: true}
	for name, c := range map[string]struct {
		denial
		says []string
	}{
		"only SELinux":    {denial{Confinement: redHat, local: true, enforcing: true, ownsSocket: true}, []string{enforcing}},
		"and the owner":   {denial{Confinement: redHat, local: true, enforcing: true}, []string{enforcing, chown}},
		"permissive":      {denial{Confinement: redHat, local: true}, []string{chown}},
		"another host":    {denial{Confinement: redHat}, []string{perhaps, chown}},
		"AppArmor":        {denial{User: "qemu", AppArmor: true, local: true, ownsSocket: true}, []string{appArmor}},
		"unconfined qemu": {denial{User: "qemu", local: true, enforcing: true, ownsSocket: true}, []string{modes}},
		"nothing known":   {denial{local: true}, []string{anyUser}},
	} {
		c.socket = "/run/our gateway"
		advice := c.advice()
		for _, part := range []string{enforcing, perhaps, chown, anyUser, appArmor, modes} {
			if strings.Contains(advice, part) != slices.Contains(c.says, part) {
				t.Errorf("%s: wrong about %q: %s", name, part, advice)
			}
		}
	}
}
