package hypervisor

import (
	"bufio"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"tidemark/internal/base/prose"
)

// CheckTunnel fails unless the memory of a migrating guest can travel the way of this connection.
func (c *Conn) CheckTunnel() error {
	if !c.Local() && !strings.HasSuffix(c.uri.Scheme, "+ssh") {
		return fmt.Errorf("memory travels only through ssh, and %s is no such URI", c.URI())
	}
	return nil
}

// tunnel returns a unix socket at the host from, which leads to a socket at the host to until ctx ends or this process dies. It
// needs only this machine's logins, opens no port, and gives neither host anything else of the other.
func tunnel(ctx context.Context, from, to *Conn, socket string) (string, error) {
	if !to.Local() {
		folder, err := os.MkdirTemp("", "tidemark-migration-")
		if err != nil {
			return "", err
		}
		context.AfterFunc(ctx, func() { _ = os.RemoveAll(folder) }) // it has only the socket
		near := filepath.Join(folder, "socket")
		if err := to.forward(ctx, "-L", near, socket, "true"); err != nil {
			return "", err
		}
		socket = near
	}
	if from.Local() {
		return socket, nil
	}
	far := "/tmp/tidemark-migration-" + rand.Text() // sshd lets only the login's user connect
	return far, from.forward(ctx, "-R", far, socket, prose.Words("rm", "-f", far))
}

// forward makes ssh forward the socket listen to the socket target, and returns once that works. direction is ssh's option. The
// command cleanUp runs at the other host when the forwarding ends.
func (c *Conn) forward(ctx context.Context, direction, listen, target, cleanUp string) error {
	// The first value of an option counts. A dead link must end the migration soon, because the guest may be paused.
	first := []string{
		"-oClearAllForwardings=no", "-oExitOnForwardFailure=yes", "-oControlPath=none", "-oServerAliveInterval=5",
		direction, listen + ":" + target,
	}
	// The remote command ends with its input, and so with this process.
	cmd := sshCommand(context.WithoutCancel(ctx), c.uri, first, "echo; cat; "+cleanUp)
	var messages strings.Builder
	cmd.Stderr = &messages
	input, inputErr := cmd.StdinPipe()
	output, outputErr := cmd.StdoutPipe()
	if err := cmp.Or(inputErr, outputErr); err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	stop := context.AfterFunc(ctx, func() {
		_ = input.Close() // ssh may have ended
		_ = cmd.Wait()    // the migration has reported what matters
	})

	if _, err := bufio.NewReader(output).ReadByte(); err != nil && stop() {
		err = cmd.Wait()
		said := strings.Join(strings.Fields(messages.String()), " ")
		return fmt.Errorf("forward a socket through %s: %w", c.URI(), errors.Join(errors.New(said), err))
	}
	return context.Cause(ctx)
}
