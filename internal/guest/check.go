package guest

import (
	"context"
	"path"
	"slices"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
)

func (s *starter) check(ctx context.Context) error {
	if err := s.identify(ctx); err != nil {
		return err
	}
	if _, err := s.nextDefinition(ctx); err != nil {
		return err
	}
	hooks, err := s.host.Conn.Files().List(ctx, path.Dir(HookFile))
	if vfs.IgnoreMissing(err) != nil || slices.Contains(hooks, path.Base(HookFile)) {
		return err
	}
	return s.withoutHook()
}

func (s *starter) withoutHook() error {
	const remedy = "install it as " + HookFile + ", and restart libvirt's daemon"
	if f := s.stored.Firmware; len(f.NVRAM)+len(f.TPM) > 0 {
		return fault.New(fault.NotReady, "the host %s does not run Tidemark's hook, which gives %s its UEFI variables and TPM state: %s", s.result.Host, s.result.Name, remedy)
	}
	s.warn("the host %s does not run Tidemark's hook, so it could start %s while that runs elsewhere: %s", s.result.Host, s.result.Name, remedy)
	return nil
}
