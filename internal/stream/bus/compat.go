package bus

import (
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
)

// This file supports NATS servers that a process of release 0.1.0 or 0.2.0 embeds.

// ignoreUnsupported ignores the refusal of release 0.1.0 to close a front log, which it does not have.
func ignoreUnsupported(err error) error {
	return fault.Ignore(fault.Usage, err)
}

// legacyLimits returns the limits in a reply without Limits. Release 0.2.0 reports only bytes, and 0.1.0 nothing.
func legacyLimits(info api.LogInfoReply) []diskspace.Limit {
	if info.DiskBytes == 0 {
		return nil
	}
	return []diskspace.Limit{{Unit: diskspace.Bytes, Free: info.DiskFree, Total: info.DiskBytes}}
}
