package freezer

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"path/filepath"

	"tidemark/events"
	"tidemark/internal/base/wait"
)

// SocketDefault is where the systemd unit listens.
const SocketDefault = "/run/tidemark-freezer.sock"

// messageBytesMax bounds what either end of a connection sends.
const messageBytesMax = 1 << 20

// request begins a freeze.
type request struct {
	Images []string `json:"images"`
	Data   string   `json:"data"` // the caller's data folder
}

// check refuses a request without images, or with a relative data folder. It also accepts only plain names of images,
// because they become arguments of the hooks, which could take other text for a flag, for a path outside a folder, or
// for several lines.
func (r request) check() error {
	if len(r.Images) == 0 || !filepath.IsAbs(r.Data) {
		return errors.New("a request names images, and a data folder by its absolute path")
	}
	for _, image := range r.Images {
		name, err := events.ParseImage(image)
		if err != nil || name.Snapshot != "" || name.String() != image {
			return fmt.Errorf("%.100q is not the name of an image", image)
		}
	}
	return nil
}

// reply reports that the images are frozen, or else is the result of the freeze.
type reply struct {
	Frozen bool   `json:"frozen,omitempty"`
	Held   bool   `json:"held,omitempty"`
	Error  string `json:"error,omitempty"`
}

// Func freezes the users of images, calls frozen, and thaws them once thaw is closed. It returns nil only if the freeze
// has held until then. If ctx ends, it returns at once, and the thaw follows.
type Func func(ctx context.Context, images []string, frozen func(), thaw <-chan struct{}) error

// At returns the [Func] that asks the server at a socket. data is the caller's data folder, whose file system must not
// be frozen.
func At(socket, data string) Func {
	return func(ctx context.Context, images []string, frozen func(), thaw <-chan struct{}) error {
		data, err := filepath.Abs(data)
		if err != nil {
			return err
		}
		conn, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: socket, Net: "unix"})
		if err != nil {
			return fmt.Errorf("no freezer runs its hooks; start tidemark-freezer.socket there: %w", err)
		}
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		context.AfterFunc(ctx, func() { _ = conn.Close() }) // the server ends the freeze when the connection ends

		if err := json.NewEncoder(conn).Encode(request{Images: images, Data: data}); err != nil {
			return fmt.Errorf("ask its freezer: %w", err)
		}
		go func() {
			// Closing the sending half asks the server to thaw. If that fails, readReplies reports the broken connection.
			if wait.Receive(ctx, thaw) {
				_ = conn.CloseWrite()
			}
		}()
		return readReplies(conn, frozen)
	}
}

// readReplies calls frozen when the server reports the freeze, and returns the server's result.
func readReplies(conn io.Reader, frozen func()) error {
	replies := json.NewDecoder(io.LimitReader(conn, messageBytesMax))
	for {
		var r reply
		switch err := replies.Decode(&r); {
		case err != nil:
			return fmt.Errorf("its freezer has gone: %w", err)
		case r.Frozen:
			frozen()
		case r.Held: // the freeze has succeeded
			return nil
		default:
			return errors.New(r.Error)
		}
	}
}
