package volume

import (
	"context"

	"tidemark/internal/base/fault"
)

// GetOrProveMissing is [Site.Get] for a caller that forgets a missing volume. A replica may not have received the volume
// yet, so there the error is not_primary instead of not_found.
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
