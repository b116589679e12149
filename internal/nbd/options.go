package nbd

import (
	"context"
	"encoding/binary"
	"math/bits"
	"unicode/utf8"

	"tidemark/internal/base/fault"
	"tidemark/internal/nbd/wire"
)

// open opens the named export during the handshake. The device stays open in h.dev, so that later options for the same
// export reuse it. The empty name means the only export, if there is exactly one.
func (h *handshake) open(ctx context.Context, name string) (Device, error) {
	if len(name) > wire.StringMax || !utf8.ValidString(name) {
		return nil, fault.New(fault.NotFound, "no export can have this name")
	}
	readOnly, err := h.permit(name)
	if err != nil {
		return nil, err
	}
	if name == "" {
		names, err := h.server.exports.List(ctx)
		if err != nil {
			return nil, err
		}
		if len(names) != 1 {
			return nil, fault.New(fault.NotFound, "there is no default export: name one of the %d", len(names))
		}
		name = names[0]
	}
	if h.dev != nil && h.devName == name {
		h.readOnly = readOnly
		return h.dev, nil
	}

	openCtx, cancel := h.openContext(ctx)
	defer cancel()
	openCtx = context.WithValue(openCtx, clientKey{}, clientOf(h.conn))
	openCtx = context.WithValue(openCtx, onceKey{}, h.once)
	openCtx = withUser(openCtx, h.conn)
	dev, err := h.server.exports.Open(openCtx, name)
	if err != nil {
		return nil, err
	}
	h.setDevice(ctx, dev, name)
	h.readOnly = readOnly
	return dev, nil
}

// openContext returns the context for opening an export, which may have to wait. That context ends a little before the
// handshake's deadline, so that there is still time to tell the client why the export cannot be opened.
func (h *handshake) openContext(ctx context.Context) (context.Context, context.CancelFunc) {
	deadline, bounded := ctx.Deadline()
	if !bounded {
		return ctx, func() {}
	}
	return context.WithDeadline(ctx, deadline.Add(-h.server.limits.HandshakeTimeout/5))
}

// setDevice replaces h.dev, and closes the previous device.
func (h *handshake) setDevice(ctx context.Context, dev Device, name string) {
	if h.dev != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), h.server.limits.DrainTimeout)
		defer cancel()
		if err := h.dev.Close(ctx); err != nil {
			h.server.log.Warn("closing an export that was only queried failed", keyExport, h.devName, keyError, err)
		}
	}
	h.dev = dev
	h.devName = name
}

// enterTransmission ends the handshake for the export with the given name. It returns the open device and the agreed
// parameters for the transmission phase, in which the client sends I/O requests. The caller must close the device.
func (h *handshake) enterTransmission(ctx context.Context, name string) *negotiated {
	result := &negotiated{
		conn:       h.conn,
		dev:        h.dev,
		info:       h.deviceInfo(h.dev),
		structured: h.structured,
	}
	// The metadata contexts that the client chose with SET_META_CONTEXT apply only to the export that it named there.
	if h.meta.export == name {
		result.contexts = h.selected(ctx)
	}
	h.dev = nil
	return result
}

// deviceInfo returns a device's Info with defaults filled in, and clamped to the limits of the protocol.
func (h *handshake) deviceInfo(dev Device) Info {
	info := dev.Info()
	info.ReadOnly = info.ReadOnly || h.readOnly
	limit := uint32(h.server.limits.PayloadMax)
	if bits.OnesCount32(info.BlockMin) != 1 || info.BlockMin > 64<<10 { // not a power of two, or too large
		info.BlockMin = 1
	}
	if bits.OnesCount32(info.BlockPreferred) != 1 {
		info.BlockPreferred = 4096
	}
	info.BlockPreferred = min(max(info.BlockPreferred, info.BlockMin, 512), limit)
	if info.BlockMax == 0 || info.BlockMax > limit {
		info.BlockMax = limit
	}
	info.BlockMax = max(info.BlockMax, info.BlockPreferred)
	info.BlockMax -= info.BlockMax % info.BlockMin
	return info
}

// transmissionFlags returns the capabilities of an export. Multi-conn is set for a writable one too, because a flush
// covers all sessions (see [Device]).
func (h *handshake) transmissionFlags(info Info) uint16 {
	flags := uint16(wire.FlagHasFlags | wire.FlagSendFlush | wire.FlagSendFUA | wire.FlagCanMultiConn | wire.FlagSendCache)
	if info.ReadOnly {
		flags |= wire.FlagReadOnly
	} else {
		flags |= wire.FlagSendTrim | wire.FlagSendWriteZeroes | wire.FlagSendFastZero
	}
	if h.structured {
		flags |= wire.FlagSendDF
	}
	return flags
}

// exportName handles EXPORT_NAME, the older alternative to GO. It can refuse only by closing the connection.
func (h *handshake) exportName(ctx context.Context, name string) (*negotiated, error) {
	dev, err := h.open(ctx, name)
	if err != nil {
		return nil, err
	}
	info := h.deviceInfo(dev)
	h.out = binary.BigEndian.AppendUint64(h.out, info.Size)
	h.out = binary.BigEndian.AppendUint16(h.out, h.transmissionFlags(info))
	if !h.noZeroes {
		h.out = append(h.out, make([]byte, wire.ExportPadding)...)
	}
	return h.enterTransmission(ctx, name), nil
}

// list answers LIST: one answer for each export.
func (h *handshake) list(ctx context.Context, data []byte) {
	if len(data) != 0 {
		h.refuse(wire.OptList, wire.RepErrInvalid, "LIST takes no data")
		return
	}
	names, err := h.permitted(ctx)
	if err != nil {
		h.refuseFor(wire.OptList, err)
		return
	}
	for _, name := range names {
		if len(name) <= wire.StringMax {
			h.reply(wire.OptList, wire.RepServer, wire.AppendString(nil, name))
		}
	}
	h.ack(wire.OptList)
}

// info answers INFO and GO. After a successful GO it returns the negotiated parameters.
func (h *handshake) info(ctx context.Context, opt wire.Option, data []byte) *negotiated {
	r := optionReader{b: data}
	name := r.string()
	wanted := make(map[wire.InfoType]bool)
	n := int(r.uint16())
	if r.bad || len(r.b) != 2*n {
		h.refuse(opt, wire.RepErrInvalid, "the lengths in the option do not add up")
		return nil
	}
	for range n {
		wanted[wire.InfoType(r.uint16())] = true
	}

	dev, err := h.open(ctx, name)
	if err != nil {
		h.refuseFor(opt, err)
		return nil
	}

	// The size and the flags are always sent, and the other properties only on request.
	info := h.deviceInfo(dev)
	b := binary.BigEndian.AppendUint16(nil, uint16(wire.InfoExport))
	b = binary.BigEndian.AppendUint64(b, info.Size)
	h.reply(opt, wire.RepInfo, binary.BigEndian.AppendUint16(b, h.transmissionFlags(info)))
	if wanted[wire.InfoName] && len(info.Name) <= wire.StringMax {
		h.reply(opt, wire.RepInfo, append([]byte{0, byte(wire.InfoName)}, info.Name...))
	}
	if wanted[wire.InfoDescription] && info.Description != "" && len(info.Description) <= wire.StringMax {
		h.reply(opt, wire.RepInfo, append([]byte{0, byte(wire.InfoDescription)}, info.Description...))
	}
	if wanted[wire.InfoBlockSize] {
		b := binary.BigEndian.AppendUint16(nil, uint16(wire.InfoBlockSize))
		b = binary.BigEndian.AppendUint32(b, info.BlockMin)
		b = binary.BigEndian.AppendUint32(b, info.BlockPreferred)
		h.reply(opt, wire.RepInfo, binary.BigEndian.AppendUint32(b, info.BlockMax))
	}
	h.ack(opt)
	if opt == wire.OptInfo {
		return nil
	}
	return h.enterTransmission(ctx, name)
}

// private answers [wire.OptPrivate], Tidemark's own handshake option, by passing its data to [Config].Private. If that
// function opens a device, the handshake ends, and private returns the negotiated parameters. Otherwise it returns nil.
func (h *handshake) private(ctx context.Context, data []byte) *negotiated {
	if h.server.private == nil {
		h.refuse(wire.OptPrivate, wire.RepErrUnsup, "the option is not supported")
		return nil
	}
	if h.scope != nil { // a request can name any image
		h.refuse(wire.OptPrivate, wire.RepErrPolicy, "this client may be a guest's qemu, which can only open its own disks")
		return nil
	}
	openCtx, cancel := h.openContext(ctx)
	defer cancel()
	reply, dev := h.server.private(openCtx, data)
	h.reply(wire.OptPrivate, wire.RepPrivate, reply)
	h.ack(wire.OptPrivate)
	if dev == nil {
		return nil
	}
	h.setDevice(ctx, dev, dev.Info().Name)
	return h.enterTransmission(ctx, h.devName)
}

// optionReader reads the fields of an option's data. After a read beyond the end, bad is set and everything reads as
// zero.
type optionReader struct {
	b   []byte
	bad bool
}

// take consumes and returns the next n bytes of the option's data. If fewer are left, it sets r.bad, and returns zeroes
// from which the caller can still decode a number.
func (r *optionReader) take(n uint32) []byte {
	if r.bad || uint64(n) > uint64(len(r.b)) {
		r.bad = true
		r.b = nil
		return make([]byte, min(n, 4)) // enough for any number
	}
	b := r.b[:n]
	r.b = r.b[n:]
	return b
}

func (r *optionReader) uint16() uint16 { return binary.BigEndian.Uint16(r.take(2)) }
func (r *optionReader) uint32() uint32 { return binary.BigEndian.Uint32(r.take(4)) }
func (r *optionReader) string() string { return string(r.take(r.uint32())) }
