package device

import (
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/proto/deviceproto"
)

// record describes a device, and is stored as a file in the state folder. Helpers keep running through upgrades, so
// several releases share the format: only add fields to it.
type record struct {
	Device
	ID       string               `json:"id"`
	Created  time.Time            `json:"created"`
	Identity deviceproto.Identity `json:"identity,omitzero"`
	Folder   string               `json:"folder"` // the state folder
	Links    string               `json:"links"`  // the folder of links
	// Told is set once the device has failed, and has answered a request with EIO.
	Told       bool               `json:"told,omitempty"`
	Unattended bool               `json:"unattended,omitempty"` // see [Request]
	Wanted     deviceproto.Wanted `json:"wanted,omitzero"`      // likewise

	formerPath string // of a dead device that is gone
}

func (r *record) file(ending string) string { return filepath.Join(r.Folder, r.ID+ending) }

// save replaces the record's file. It does not sync, because no device outlasts the machine's memory.
func (r *record) save() error {
	text, _ := json.Marshal(r) // plain data always encode
	if err := os.WriteFile(r.file(".new"), text, 0o600); err != nil {
		return err
	}
	return os.Rename(r.file(".new"), r.file(".json"))
}

// request builds the message with which a device asks its gateway to map, resume or unmap the image.
func (r *record) request(verb deviceproto.Verb) deviceproto.Request {
	req := deviceproto.Request{Verb: verb, ID: r.ID, Image: r.Image, ReadOnly: r.ReadOnly, Wanted: r.Wanted}
	// A gateway refuses to map an image that may have lost writes. If the device has reported its failure to its user with
	// an EIO (Told), the user knows of the loss, so the unmap may lift that refusal. This does not apply if a program unmaps
	// and maps regardless of errors (Unattended).
	failureWasSeen := r.Told && !r.Unattended && !r.ReadOnly
	if verb == deviceproto.Unmap && failureWasSeen {
		req.Failed = &r.Identity
	}
	return req
}

// failure is an error as it passes between processes.
type failure struct {
	Code    fault.Code `json:"code"`
	Message string     `json:"message"`
	Held    *HeldError `json:"held,omitempty"`
}

// failureOf returns the form in which an error passes between processes, or nil for nil.
func failureOf(err error) *failure {
	if err == nil {
		return nil
	}
	held, _ := errors.AsType[*HeldError](err)
	return &failure{Code: fault.CodeOf(err), Message: err.Error(), Held: held}
}

// err returns the error that [failureOf] has recorded in f, or nil if f is nil.
func (f *failure) err() error {
	switch {
	case f == nil:
		return nil
	case f.Held != nil:
		return fault.New(f.Code, "%w", f.Held)
	}
	return fault.New(f.Code, "%s", f.Message)
}
