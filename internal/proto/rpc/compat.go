package rpc

import (
	"strings"

	"tidemark/internal/base/fault"
)

// IsUnknownField reports whether a service has refused a request for a field that its release does not know.
func IsUnknownField(err error) bool {
	return err != nil && fault.CodeOf(err) == fault.Usage && strings.Contains(err.Error(), "json: unknown field")
}
