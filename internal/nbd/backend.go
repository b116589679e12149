package nbd

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/sockpeer"
	"tidemark/internal/nbd/wire"
)

// Exports resolves export names to devices.
type Exports interface {
	// List returns the sorted names of the exports. It must omit the exports that clients may not see.
	List(ctx context.Context) ([]string, error)
	// Open returns a session's handle on an export. It may wait for an export that is about to become available. ctx
	// bounds the call, not the handle. Errors carry fault codes: not_found becomes ERR_UNKNOWN, a transient state
	// ERR_SHUTDOWN, and anything else ERR_POLICY.
	Open(ctx context.Context, name string) (Device, error)
}

// Device is one session's handle on an export.
//
// One goroutine calls Write, Zero and Flush, in the order in which the requests arrived. They return as soon as the
// request's place in that order is fixed, and may block for back-pressure until ctx ends. The device calls done exactly
// once, from any goroutine, possibly before the method returns; done never blocks. Ranges lie within Info's size and
// are never empty, and a read-only device receives no changes.
//
// Several sessions may be open on one export, and the server advertises that (multi-conn). So a Flush or a FUA write in
// any session must cover the acknowledged writes of all sessions.
type Device interface {
	// Info describes the export as this session sees it, unchanged until Close.
	Info() Info
	// Write stores p at off. It must not use p after it returns. With fua, it calls done only when the data is on stable
	// storage.
	Write(ctx context.Context, p []byte, off uint64, fua bool, done func(error))
	// Zero makes a range read as zeroes without writing them. The server advertises that this is fast for any length.
	Zero(ctx context.Context, z ZeroRequest, done func(error))
	// Flush calls done when all changes acknowledged before it, in any session of the export, are on stable storage.
	Flush(ctx context.Context, done func(error))
	// ReadAt fills p from off; it blocks, and several goroutines call it.
	ReadAt(ctx context.Context, p []byte, off uint64) error
	// Extents describes the range from off. It covers at least the first byte, may stop early, and does not go beyond
	// off+length. Several goroutines call it.
	Extents(ctx context.Context, off, length uint64) ([]Extent, error)
	// Bitmaps returns the export's current dirty bitmaps. It may block, and returns none if ctx ends first.
	Bitmaps(ctx context.Context) []Bitmap
	// Ended is closed when the export ends (its role changed, it was removed): the
	// session answers what is in flight, refuses the rest with ESHUTDOWN and closes.
	Ended() <-chan struct{}
	// Close ends the session. It is called once, after the last done. If it returns nil, all acknowledged changes are
	// durable.
	Close(ctx context.Context) error
}

// Abandoner is a [Device] whose requests may block for a long time. The server calls Abandon when the client has gone
// without a DISC, before it waits for the requests in flight. It may call Abandon more than once.
type Abandoner interface{ Abandon() }

// Borrower is a [Device] that needs the data of a write until it is answered. The server lends it the buffer, which
// saves a copy.
type Borrower interface {
	// WriteBorrowed is called in place of Write. p is unchanged until done is called, and must not be used after that.
	WriteBorrowed(ctx context.Context, p []byte, off uint64, fua bool, done func(error))
}

// AsyncReader is a [Device] whose reads wait for another process. The server starts its small reads without a goroutine
// for each. So those that arrive together are passed on together, and so are their replies.
type AsyncReader interface {
	// AsyncReads returns the function that starts a session's reads, or nil if the device has only ReadAt. The reads fail
	// once ctx has ended.
	AsyncReads(ctx context.Context) StartRead
}

// StartRead begins to fill p, of at most [AsyncReadMax] bytes, from off. It does not block. It calls done as a [Device]
// does for a change, and does not use p after that.
type StartRead func(p []byte, off uint64, done func(error))

// AsyncReadMax is the largest read of an [AsyncReader], in bytes.
const AsyncReadMax = 32 << 10

// AsyncReads calls that method of an [AsyncReader]. For any other device it returns nil.
func AsyncReads(ctx context.Context, dev Device) StartRead {
	if async, ok := dev.(AsyncReader); ok {
		return async.AsyncReads(ctx)
	}
	return nil
}

// Info describes an export.
type Info struct {
	Name        string // canonical name, at most 4096 bytes
	Description string // for users, at most 4096 bytes; may be empty
	Size        uint64 // bytes
	ReadOnly    bool
	// BlockMin is the alignment that requests need, a power of two up to 64 KiB; the
	// server announces it and leaves the checking to the device. 0 means 1.
	BlockMin uint32
	// BlockPreferred is the size that works best, a power of two of at least 512.
	// 0 means 4096.
	BlockPreferred uint32
	// BlockMax is the largest READ and WRITE in bytes. 0 means the server's limit,
	// which also bounds it.
	BlockMax uint32
}

// ZeroRequest is a TRIM or a WRITE_ZEROES.
type ZeroRequest struct {
	Offset uint64 // bytes
	Length uint64 // bytes, at least 1
	Trim   bool   // a TRIM: deallocate; the range reads as zeroes afterwards
	NoHole bool   // keep the space allocated
	FUA    bool   // done only when on stable storage
}

// Extent is a run of bytes in one state.
type Extent struct {
	Length uint64 // bytes
	Hole   bool   // not allocated: a write there may fail for lack of space
	Zero   bool   // reads as zeroes
	Dirty  bool   // has changed; set only by a [Bitmap], which sets no other flag
}

// Bitmap reports which parts of an export have changed since some point in time. Clients see it as the metadata context
// qemu:dirty-bitmap:NAME.
type Bitmap struct {
	Name string // not empty, and unique within the export
	ID   string // an alias that is never reused; it is not listed, and may be empty
	// Extents is like that of [Device]. The client needs no more than most extents.
	Extents func(ctx context.Context, off, length uint64, most int) ([]Extent, error)
}

type (
	clientKey       struct{}
	userKey         struct{}
	processKey      struct{}
	onceKey         struct{}
	disconnectedKey struct{}
)

// Client returns the client's address, for display, from the context of [Exports.Open]. For any other context it
// returns "".
func Client(ctx context.Context) string {
	client, _ := ctx.Value(clientKey{}).(string)
	return client
}

// User returns a text that identifies the client's program. ctx must be the context of [Exports.Open]; for any other
// context the result is "". Two connections get the same text only if they are known to come from one process, and that
// can be known only on a unix socket.
func User(ctx context.Context) string {
	user, _ := ctx.Value(userKey{}).(string)
	return user
}

// Process returns the id of the client's process, from the context of [Exports.Open], or zero if that is not known.
func Process(ctx context.Context) int {
	id, _ := ctx.Value(processKey{}).(int)
	return id
}

// MayReconnect reports, from the context of [Exports.Open], whether the client may continue an earlier connection with this
// one, or this one with a later. Only Tidemark's own clients say that they do neither.
func MayReconnect(ctx context.Context) bool { return ctx.Value(onceKey{}) != true }

// Disconnected reports, from the context of [Device.Close], whether the client has ended the session with DISC, of its
// own accord. Otherwise it may still use the export, or has died with it in use.
func Disconnected(ctx context.Context) bool { return ctx.Value(disconnectedKey{}) == true }

// withUser returns ctx with the identity of the client at the other end of conn, which [User] and [Process] read. The
// identity is the client's process if a unix socket reveals it, and otherwise is unique to the connection.
func withUser(ctx context.Context, conn net.Conn) context.Context {
	socket, isUnix := socketOf(conn).(*net.UnixConn)
	if !isUnix {
		return context.WithValue(ctx, userKey{}, conn.RemoteAddr().String())
	}
	if pid, _, _ := sockpeer.Of(socket); pid != 0 {
		ctx = context.WithValue(ctx, processKey{}, pid)
		return context.WithValue(ctx, userKey{}, fmt.Sprint("process ", pid))
	}
	return context.WithValue(ctx, userKey{}, fmt.Sprintf("connection %p", socket))
}

// clientOf returns the address that [Client] shows for a connection.
func clientOf(conn net.Conn) string {
	if socket, ok := conn.LocalAddr().(*net.UnixAddr); ok { // its clients have no address of their own
		return "unix:" + socket.Name
	}
	return conn.RemoteAddr().String()
}

// Errno returns the NBD error number for a device's error. If err wraps a [wire.Errno], that is the result. Otherwise
// the error's fault code decides. A cancelled context means that the server is stopping, and becomes ESHUTDOWN.
//
// Unknown errors become EIO. A lost quorum deliberately becomes EIO too: ESHUTDOWN would make the client leave a
// session that can still read, and that will be able to write again.
func Errno(err error) wire.Errno {
	var errno wire.Errno
	switch {
	case err == nil:
		return 0
	case errors.As(err, &errno) && errno != 0:
		return errno
	case errors.Is(err, context.Canceled):
		return wire.ESHUTDOWN
	}
	switch fault.CodeOf(err) {
	case fault.NoSpace:
		return wire.ENOSPC
	case fault.ReadOnly, fault.NotPrimary, fault.Denied:
		return wire.EPERM
	case fault.Fenced, fault.NotReady:
		return wire.ESHUTDOWN
	case fault.Usage:
		return wire.EINVAL
	}
	return wire.EIO
}

// ErrWithheld marks an export that exists but will not be served for a long time. Without it, clients that show only
// the kind of a refusal would report that the server is shutting down.
var ErrWithheld = errors.New("the export is withheld")

// refusalReply returns the handshake's error reply for an error of [Exports].
func refusalReply(err error) wire.OptReply {
	if errors.Is(err, ErrWithheld) {
		return wire.RepErrPolicy
	}
	if errors.Is(err, context.Canceled) {
		return wire.RepErrShutdown
	}
	switch fault.CodeOf(err) {
	case fault.NotFound:
		return wire.RepErrUnknown
	case fault.NotReady, fault.Fenced, fault.Busy, fault.Timeout:
		return wire.RepErrShutdown
	}
	return wire.RepErrPolicy
}

// textMax bounds the text of an error that a client is shown, in bytes.
const textMax = 512

// clientMessage returns the text that a client is shown for an error. Only the message of a [*fault.Error] is meant for
// users; for any other error it returns fallback.
func clientMessage(err error, fallback string) string {
	text := fallback
	if e, ok := errors.AsType[*fault.Error](err); ok {
		text = e.Error()
	}
	if len(text) > textMax {
		text = text[:textMax]
	}
	return strings.ToValidUTF8(text, "")
}
