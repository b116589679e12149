package guest

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path"
	"strconv"
	"strings"
	"time"

	"tidemark/internal/base/vfs"
	"tidemark/internal/device"
	"tidemark/internal/proto/deviceproto"
)

// askTimeout limits a question to a gateway, which waits for its site.
const askTimeout = 3 * time.Second

// askFunc sends a request to the gateway at a socket.
type askFunc func(_ context.Context, socket string, _ deviceproto.Request) (deviceproto.Reply, error)

func askGateway(ctx context.Context, socket string, req deviceproto.Request) (deviceproto.Reply, error) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	return device.Ask(ctx, socket, req)
}

// tethers is what a host notes about the disks of one qemu process. A disk is tethered only once, and at a moment when the
// guest has it: a later tether would vouch for whatever has happened in between.
type tethers struct {
	Process int `json:"process"`
	// Disks has the tethered disks, by [domainDisk.key]. The stored form has a value for each, which is empty.
	Disks map[string]string `json:"disks"`
	// Never is why the paused guest is never resumed.
	Never string `json:"never,omitempty"`
}

func tethersFile(uuid string) string { return path.Join(runFolder, uuid+".claims") }

// key identifies a disk within one qemu process. It includes libvirt's index of the source, so a disk that was detached
// and attached again gets another key.
func (k domainDisk) key() string { return k.Target.Dev + " " + k.Source.Index }

func (k domainDisk) image() string {
	name, _ := k.Source.export()
	return name.String()
}

// ownDisks returns the disks that are in the domain's directory.
func (d domain) ownDisks() (all []domainDisk) {
	for _, k := range d.Disks {
		if k.Source.imageIn(d.label()) != "" {
			all = append(all, k)
		}
	}
	return all
}

// lastTethers returns the tethers of a domain's present or last process. It returns none if their note cannot be read.
func (root localFiles) lastTethers(uuid string) (c tethers) {
	text, err := os.ReadFile(root.path(tethersFile(uuid)))
	if err != nil {
		return tethers{}
	}
	if json.Unmarshal(text, &c) != nil || c.Disks == nil {
		return tethers{}
	}
	// Releases up to 0.6.0 stored a version as the value of a disk that a gateway could not tether.
	maps.DeleteFunc(c.Disks, func(_, version string) bool { return version != "" })
	return c
}

// tethers returns the tethers of a domain's present process. A note about an earlier process does not count.
func (root localFiles) tethers(d domain) (tethers, error) {
	text, err := os.ReadFile(root.path("/run/libvirt/qemu/" + d.Name + ".pid"))
	if err != nil {
		return tethers{}, err
	}
	process, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if c := root.lastTethers(d.UUID); c.Process == process {
		return c, err
	}
	return tethers{Process: process, Disks: map[string]string{}}, err
}

func (root localFiles) storeTethers(uuid string, c tethers) error {
	text, _ := json.Marshal(c) // plain data always encode
	return root.write(tethersFile(uuid), text)
}

// lacks reports whether a disk still needs a tether. A mapped block device needs none, because its mapping serves the
// same purpose.
func (c tethers) lacks(k domainDisk) bool {
	_, noted := c.Disks[k.key()]
	return k.Source.Dev == "" && !noted
}

// tetherAll tethers each protected disk of the domain that has no tether yet, and notes it in c. It goes on after a
// failure.
func (c tethers) tetherAll(ctx context.Context, ask askFunc, d domain) (failures error) {
	for _, k := range d.ownDisks() {
		if !c.lacks(k) {
			continue
		}
		req := deviceproto.Request{Verb: deviceproto.Tether, ID: d.UUID, Image: k.image(), Process: c.Process}
		if _, err := ask(ctx, d.label().Gateway, req); err != nil {
			failures = errors.Join(failures, fmt.Errorf("%s: %w", k.image(), err))
			continue
		}
		c.Disks[k.key()] = ""
	}
	return failures
}

// tetherDisks tethers the disks of a guest that has just started, so that it can be resumed even if the watcher is not
// running now. A failure must not end the guest: the watcher tethers what is missing.
func (h *hook) tetherDisks(ctx context.Context) {
	if !h.permits.watched || !h.domain.label().resumable() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	if c, err := h.files.tethers(h.domain); err == nil {
		_ = c.tetherAll(ctx, askGateway, h.domain) // the watcher repeats what fails here
		_ = h.files.storeTethers(h.domain.UUID, c)
	}
}

// announceArrival tells the gateway that the guest is migrating to this host. The new qemu may then write the disks,
// even if the source's qemu has them tethered at the same gateway.
func (h *hook) announceArrival(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	for _, k := range h.domain.ownDisks() {
		req := deviceproto.Request{Verb: deviceproto.Arrive, ID: h.domain.UUID, Image: k.image()}
		_, _ = askGateway(ctx, h.files.path(h.domain.label().Gateway), req) // any other gateway refuses
	}
}

// givenUp reports whether the watcher has decided, and reported, that the guest's last qemu process must never be
// resumed after its pause.
func (h *hook) givenUp() bool { return h.files.lastTethers(h.domain.UUID).Never != "" }

// forgetRun removes what the host has noted about the domain's previous qemu process: its tethers and its counts of I/O
// errors.
func (h *hook) forgetRun(ctx context.Context) error {
	if err := vfs.IgnoreMissing(os.Remove(h.files.path(tethersFile(h.domain.UUID)))); err != nil {
		return err
	}
	return h.resetErrors(ctx)
}
