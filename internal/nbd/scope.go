package nbd

import (
	"context"
	"slices"
)

// Scope limits a client to some exports. It returns why the client may not open an export, as a [fault.Error], or else
// whether the client may only read it. The empty name stands for the default export.
type Scope func(export string) (readOnly bool, _ error)

// permit checks an export against the client's scope. It logs a connection's first refusal, because libvirt does not show
// the reason to its user.
func (h *handshake) permit(export string) (readOnly bool, err error) {
	if h.scope == nil {
		return false, nil
	}
	readOnly, err = h.scope(export)
	if err != nil && !h.refused {
		h.refused = true
		h.server.log.Warn("refused an export", keyClient, clientOf(h.conn), keyError, err)
	}
	return readOnly, err
}

// permitted returns the exports that the client may open.
func (h *handshake) permitted(ctx context.Context) ([]string, error) {
	names, err := h.server.exports.List(ctx)
	if h.scope == nil {
		return names, err
	}
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool {
		_, refusal := h.scope(name)
		return refusal != nil
	}), err
}
