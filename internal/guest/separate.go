package guest

import (
	"bytes"
	"context"
	"encoding/json"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"slices"
	"syscall"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/wait"
	"tidemark/internal/device"
	"tidemark/internal/guest/confine"
	"tidemark/internal/proto/deviceproto"
)

// SeparateGateway tells the gateway at a socket to stay in its own process, and not to run inside its site's process.
// It is for a guest that gets I/O errors when its gateway restarts: with a shared process, each restart of the site
// would cause those errors too. The guest must not have connected yet. The result is true if the gateway is set up to
// run inside the site's process and has agreed to stay out, and false if the server refuses the request.
func SeparateGateway(ctx context.Context, socket, domain string) (bool, error) {
	return separateGateway(ctx, device.Ask, socket, domain)
}

// separateGateway asks the gateway at a socket to stay out of its site's process, for the sake of the named guest. It
// repeats the request while the gateway answers that it is not ready. The result is true if the gateway has agreed, and
// false with no error if the server refuses the request.
func separateGateway(ctx context.Context, ask askFunc, socket, domain string) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, briefTimeout)
	defer cancel()
	for {
		_, err := ask(ctx, socket, deviceproto.Request{Verb: deviceproto.Separate, Guest: domain})
		unreachable := errors.Is(err, fs.ErrPermission) || errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ECONNREFUSED)
		if !unreachable && fault.CodeOf(err) != fault.NotReady {
			// A refusal is no failure. A gateway that never runs in a site's process refuses the request, and so does any
			// other kind of server.
			return err == nil, nil
		}
		if unreachable || !wait.Sleep(ctx, dialInterval) {
			return false, fmt.Errorf("keep the gateway in its own process: %w", err)
		}
	}
}

const (
	// separateFile has the [Vulnerable] guests of the moment before the gateway started, as JSON. All users may read it.
	separateFile = runFolder + "/separate"
	// StatusFiles matches libvirt's files about the running domains. Only root may read them.
	StatusFiles = liveFolder + "/*.xml"
)

// Vulnerable is a running guest to which a restart of its gateway gives I/O errors.
type Vulnerable struct {
	Domain  string `json:"domain"`
	Gateway string `json:"gateway"`
	Exposed bool   `json:"-"` // otherwise the user has chosen its error policy
}

// VulnerableIn returns the running guests to which a restart of their gateway would give I/O errors. files has the
// content of libvirt's status files ([StatusFiles]), one after the other.
func VulnerableIn(files io.Reader) (all []Vulnerable, _ error) {
	decoder := xml.NewDecoder(files)
	for {
		var status struct {
			Domain domain `xml:"domain"`
		}
		switch err := decoder.Decode(&status); {
		case errors.Is(err, io.EOF):
			return all, nil
		case err != nil:
			return all, err
		}
		if d := status.Domain; d.failsAtRestart() {
			all = append(all, Vulnerable{Domain: d.Name, Gateway: d.label().Gateway, Exposed: d.exposedAtRestart()})
		}
	}
}

// separateNeeds returns the running guests to which a restart of their gateway would give I/O errors. It reads
// libvirt's status files instead of asking libvirt, because a starting gateway calls it, and at a boot libvirt waits
// for that gateway.
func (root localFiles) separateNeeds() (all []Vulnerable, _ error) {
	names, err := vfs.OS().ReadDir(root.path(liveFolder))
	if err != nil {
		return nil, vfs.IgnoreMissing(err)
	}
	for _, name := range names {
		if path.Ext(name) != ".xml" {
			continue
		}
		text, err := os.ReadFile(root.path(path.Join(liveFolder, name)))
		if err = vfs.IgnoreMissing(err); err != nil {
			return nil, err
		}
		found, _ := VulnerableIn(bytes.NewReader(text)) // one broken file must not hide the other guests
		all = append(all, found...)
	}
	return all, nil
}

// PrepareGateway runs as root before a gateway starts. It stores what [GuestsNeedingSeparation] and package confine
// need in files that the gateway's user may read, because only root may read libvirt's files.
func PrepareGateway() error {
	return errors.Join(new(confine.Host).Note(), localFiles("").noteSeparateNeeds())
}

// noteSeparateNeeds lists the running guests to which a restart of their gateway would give I/O errors. It writes the
// list to [separateFile], which all users may read. If there is no such guest, it removes the file.
func (root localFiles) noteSeparateNeeds() error {
	all, err := root.separateNeeds()
	if err != nil {
		return err
	}
	if len(all) == 0 {
		return vfs.IgnoreMissing(os.Remove(root.path(separateFile)))
	}
	text, _ := json.Marshal(all) // strings always encode
	if err := root.write(separateFile, text); err != nil {
		return err
	}
	return os.Chmod(root.path(separateFile), 0o644)
}

// GuestsNeedingSeparation names the running guests that use a gateway at one of the sockets, and would get I/O errors
// from a restart of that gateway. If there are any, the starting gateway must stay out of its site's process, so that a
// restart of the site does not affect them.
func GuestsNeedingSeparation(sockets []string) []string {
	all, err := localFiles("").separateNeeds()
	if err != nil {
		all = localFiles("").notedSeparateNeeds()
	}
	return guestsAt(all, sockets)
}

func (root localFiles) notedSeparateNeeds() (all []Vulnerable) {
	text, _ := os.ReadFile(root.path(separateFile)) // it is missing if there are none
	_ = json.Unmarshal(text, &all)
	return all
}

// guestsAt names the guests whose gateway is at one of the sockets. It compares files and not paths, because /var/run and
// /run name the same socket.
func guestsAt(all []Vulnerable, sockets []string) (names []string) {
	for _, need := range all {
		isTheirs := func(socket string) bool {
			ours, _ := os.Stat(socket) // after an error, SameFile returns false
			theirs, _ := os.Stat(need.Gateway)
			return os.SameFile(ours, theirs)
		}
		if slices.ContainsFunc(sockets, isTheirs) {
			names = append(names, need.Domain)
		}
	}
	return names
}
