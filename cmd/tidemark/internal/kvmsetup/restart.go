package kvmsetup

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"tidemark/internal/daemon/insite"
	"tidemark/internal/guest"
	"tidemark/internal/proto/hints"
)

const gatewayData = "/var/lib/tidemark-gateway"

// printRunningDomains is a shell command that prints libvirt's status files.
const printRunningDomains = `for file in ` + guest.StatusFiles + `; do [ ! -e "$file" ] || cat "$file"; done`

// restartRisk returns an error that names the guests to which a restart of the host's gateway would give I/O errors,
// and says how to remove that risk. It returns nil only if there is certainly no such guest.
func (h host) restartRisk(ctx context.Context) error {
	r := h.run(ctx, "", "sh", "-c", printRunningDomains)
	guests, err := guest.VulnerableIn(strings.NewReader(r.out))
	if err = errors.Join(h.failure(r), err); err != nil {
		return fmt.Errorf("at %s, it is not known which guests a restart of the gateway would give I/O errors (%w): see tidemark guest list",
			h.label, err)
	}
	if len(guests) == 0 {
		return nil
	}

	var names, exposed, remedies []string
	for _, g := range guests {
		names = append(names, g.Domain)
		if g.Exposed {
			exposed = append(exposed, g.Domain)
		} else {
			remedies = append(remedies, "shut down "+g.Domain+", which has an error policy of its own")
		}
	}
	if len(exposed) > 0 {
		remedies = append(remedies, "run there: "+hints.Reload(exposed...).String())
	}
	return fmt.Errorf("at %s, a restart of the gateway would give I/O errors to %s; to end that, %s",
		h.label, strings.Join(names, ", "), strings.Join(remedies, "; "))
}

// nameExposed warns of this host's guests that a restart of the gateway would give I/O errors.
func (s setup) nameExposed(ctx context.Context) {
	if risk := s.here().restartRisk(ctx); risk != nil {
		s.warnf("%v", risk)
	}
}

// checkSiteRestart fails if a restart of the host's site could give a guest I/O errors, because the gateway runs inside
// the site's process and would restart too. The sign of that is a socket in the gateway's data folder, which a gateway
// removes if it stays in its own process.
func (h host) checkSiteRestart(ctx context.Context) error {
	if h.do(ctx, "test", "!", "-e", insite.Socket(gatewayData)) == nil {
		return nil
	}
	if risk := h.restartRisk(ctx); risk != nil {
		return fmt.Errorf("nothing was restarted, because a gateway runs in its site's process: %w", risk)
	}
	return nil
}

// restartGateway restarts the host's gateway, unless that could give a guest I/O errors.
func (h host) restartGateway(ctx context.Context) error {
	if risk := h.restartRisk(ctx); risk != nil {
		return fmt.Errorf("a gateway needs a restart, to learn the new site's address, so run this again when that is safe: %w", risk)
	}
	return h.do(ctx, "systemctl", "restart", gatewayUnit)
}
