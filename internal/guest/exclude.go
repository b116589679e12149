package guest

import (
	"context"
	"errors"
	"strings"

	"tidemark/internal/base/fault"
	"tidemark/internal/guest/hypervisor"
)

// excludedNamespace is that of the element "excluded" in the <metadata> of a domain that is unprotected on purpose.
const excludedNamespace = "urn:tidemark:excluded:1"

// Exclude notes whether a domain is unprotected on purpose.
func (h Host) Exclude(ctx context.Context, name string, excluded bool) error {
	d, err := h.domain(ctx, name)
	switch {
	case errors.Is(err, hypervisor.ErrNotFound):
		return errNoDomain(h, name)
	case err != nil:
		return err
	case !excluded:
		return d.handle.SetMetadata(ctx, excludedNamespace, "", "")
	case d.protected():
		return fault.New(fault.Busy, "%s is protected in %s: `guest release` ends that", d.Name, d.label().Directory)
	}
	return d.handle.SetMetadata(ctx, excludedNamespace, "tidemark-excluded", "<excluded/>")
}

// overlooked reports whether a domain is neither protected nor excluded, and is no helper of Tidemark's.
func (d domain) overlooked() bool {
	return !d.protected() && d.Metadata.Excluded == nil && !strings.HasPrefix(d.Name, MoveHelperPrefix)
}

func errNoDomain(h Host, name string) error {
	return fault.New(fault.NotFound, "%s has no domain %q: `virsh list --all` shows the names", h.Conn.URI(), name)
}
