package hypervisor

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"net/url"
	"os/exec"
	"slices"
	"strings"
	"syscall"

	"github.com/digitalocean/go-libvirt"

	"tidemark/internal/base/prose"
)

// dialSSH connects to a host's libvirt through the ssh program, as virsh does, and kills that program when ctx ends.
// go-libvirt's built-in ssh client does not serve: it reads no ssh_config, refuses a host if only some of its keys are
// known, and does not find libvirt's modular daemons.
func dialSSH(ctx context.Context, u *url.URL) (*libvirt.Libvirt, error) {
	ctx, kill := context.WithCancel(ctx)
	ours, theirs := net.Pipe()
	var messages strings.Builder
	cmd := sshCommand(ctx, u, nil, relayCommand(u))
	cmd.Stdout = theirs
	cmd.Stderr = &messages
	input, err := cmd.StdinPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		kill()
		return nil, err
	}

	go func() {
		defer kill()
		_, _ = io.Copy(input, theirs) // either side has ended the connection
	}()
	ended := begin(func() (struct{}, error) { return struct{}{}, errors.Join(cmd.Wait(), theirs.Close()) })

	rpc := newRPC(ours)
	if err = rpc.ConnectToURI(libvirt.RemoteURI(u)); !isLost(err) {
		return rpc, err
	}

	// The connection was lost, and ssh's own messages say why.
	<-ended
	said := strings.Join(strings.Fields(messages.String()), " ")
	return nil, errors.New(cmp.Or(said, "ssh has ended"))
}

// sshCommand returns an ssh that runs a shell command at the host of a URI. first are options that override the usual ones.
func sshCommand(ctx context.Context, u *url.URL, first []string, remote string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, cmp.Or(u.Query().Get("command"), "ssh"), slices.Concat(first, sshArguments(u), []string{remote})...)
	cmd.WaitDelay = closeWait
	// After Ctrl-C or a hang-up, a command still needs the connection to resume a guest.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	return cmd
}

// relayCommand returns the shell command that relays a connection to the host's libvirt.
func relayCommand(u *url.URL) string {
	if query := u.Query(); query.Has("socket") {
		return prose.Words("nc", "-U", query.Get("socket"))
	}
	return prose.Words("virt-ssh-helper", string(libvirt.RemoteURI(u)))
}

// sshArguments returns the options and the host with which ssh logs in. They never let ssh ask a question, because a plan
// connects to many hosts at once, and also at night.
func sshArguments(u *url.URL) []string {
	args := []string{
		"-T", "-oBatchMode=yes", "-oLogLevel=ERROR", "-oControlMaster=no", "-oClearAllForwardings=yes", "-oServerAliveInterval=30",
	}
	args = append(args, "-oForwardAgent=no", "-oForwardX11=no") // the other host must not get this one's logins
	query := u.Query()
	for _, option := range [][]string{{"-l", u.User.Username()}, {"-p", u.Port()}, {"-i", query.Get("keyfile")}} {
		if option[1] != "" {
			args = append(args, option...)
		}
	}
	if query.Get("no_verify") == "1" {
		args = append(args, "-oStrictHostKeyChecking=no")
	}
	return append(args, "--", u.Hostname())
}
