package volume

import (
	"context"

	"tidemark/internal/base/fault"
)

// GetOrProveMissing describes a volume, like [Site.Get], for a caller that drops its own record of a volume when it
// gets not_found. If the directory is a replica, the volume may exist at the primary and not have arrived yet. So in
// that case, the error is not_primary instead of not_found.
func (s *Site) GetOrProveMissing(ctx context.Context, id ID) (Volume, error) {
	v, err := s.Get(ctx, id)
	if fault.CodeOf(err) != fault.NotFound {
		return v, err
	}
	replicaErr := s.inDirectory(ctx, id, func(d directory, _ string) error { return d.requirePrimary() })
	if fault.Ignore(fault.NotFound, replicaErr) != nil {
		return v, replicaErr
	}
	return v, err
}
