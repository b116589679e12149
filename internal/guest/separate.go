package guest

import (
	"context"
	"encoding/json"
	"encoding/xml"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"
	"syscall"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/wait"
	"tidemark/internal/device"
	"tidemark/internal/proto/deviceproto"
)

// SeparateGateway keeps the gateway at a socket out of its site's process, for a guest to which a restart of the gateway
// gives I/O errors. Otherwise a restart of the site would do so too. The guest must not have connected yet. The result
// reports whether the gateway is set up to run there.
func SeparateGateway(ctx context.Context, socket, domain string) (bool, error) {
	return separateGateway(ctx, device.Ask, socket, domain)
}

func separateGateway(ctx context.Context, ask askFunc, socket, domain string) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, briefTimeout)
	defer cancel()
	for {
		_, err := ask(ctx, socket, deviceproto.Request{Verb: deviceproto.Separate, Guest: domain})
		unreachable := errors.Is(err, fs.ErrPermission) || errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ECONNREFUSED)
		if !unreachable && fault.CodeOf(err) != fault.NotReady { // any other server refuses
			return err == nil, nil
		}
		if unreachable || !wait.Sleep(ctx, dialInterval) {
			return false, fmt.Errorf("keep the gateway in its own process: %w", err)
		}
	}
}

// separateFile has the [separateNeed]s of the moment before the gateway started, as JSON. All users may read it.
const separateFile = runFolder + "/separate"

// separateNeed is a running guest to which a restart of its gateway gives I/O errors.
type separateNeed struct {
	Domain  string `json:"domain"`
	Gateway string `json:"gateway"`
}

// separateNeeds reads libvirt's files about the running domains. It cannot ask libvirt, which at a boot waits for the gateway.
func (root localFiles) separateNeeds() (all []separateNeed, _ error) {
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
		var status struct {
			Domain domain `xml:"domain"`
		}
		if d := &status.Domain; xml.Unmarshal(text, &status) == nil && d.failsAtRestart() {
			all = append(all, separateNeed{d.Name, d.label().Gateway})
		}
	}
	return all, nil
}

// PrepareGateway notes for [GuestsNeedingSeparation] what only root can read.
func PrepareGateway() error { return localFiles("").noteSeparateNeeds() }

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

// GuestsNeedingSeparation names the running guests that keep a starting gateway with these sockets out of its site's process.
func GuestsNeedingSeparation(sockets []string) []string {
	all, err := localFiles("").separateNeeds()
	if err != nil {
		all = localFiles("").notedSeparateNeeds()
	}
	return guestsAt(all, sockets)
}

func (root localFiles) notedSeparateNeeds() (all []separateNeed) {
	text, _ := os.ReadFile(root.path(separateFile)) // it is missing if there are none
	_ = json.Unmarshal(text, &all)
	return all
}

// guestsAt compares files, because /var/run and /run name the same socket.
func guestsAt(all []separateNeed, sockets []string) (names []string) {
	for _, need := range all {
		isTheirs := func(socket string) bool {
			ours, _ := os.Stat(socket) // without a result, nothing is the same file
			theirs, _ := os.Stat(need.Gateway)
			return os.SameFile(ours, theirs)
		}
		if slices.ContainsFunc(sockets, isTheirs) {
			names = append(names, need.Domain)
		}
	}
	return names
}
