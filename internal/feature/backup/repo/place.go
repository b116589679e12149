package repo

import (
	"context"
	"errors"

	"tidemark/internal/base/fault"
)

// ErrReplaced is matched by the error for work that has begun on another repository than the one that is there now.
var ErrReplaced = errors.New("another repository, or another copy of it, has taken its place")

// ErrGone is matched by the error for work whose folder has left its path.
var ErrGone = errors.New("is gone: is its volume mounted?")

// Replaced returns an error that matches [ErrReplaced].
func Replaced() error { return fault.New(fault.Busy, "%w since this work began", ErrReplaced) }

// Place tells apart the folders that take turns at one path, even if one is a copy of the other. It is zero for a
// bucket, and for a folder without a repository.
type Place struct {
	// Folder outlasts restarts and mounts. Only a copy of a whole disk shares it.
	Folder string
	// Mount differs for each mount, as far as the kernel tells.
	Mount string
}

// Removable is [Storage] on a disk that can be swapped for another.
type Removable interface {
	// Pin returns the present place, and storage whose calls fail while another one is there. They then change no object.
	Pin(ctx context.Context) (Storage, Place, error)
	// Automounted reports whether any use of the path mounts its disk, and keeps that mounted. It does not use the path.
	Automounted() bool
}

// Pin is [Removable].Pin for any storage. It sends no request to a bucket.
func Pin(ctx context.Context, s Storage) (Storage, Place, error) {
	if removable, ok := s.(Removable); ok {
		return removable.Pin(ctx)
	}
	return s, Place{}, nil
}

func (r *Repository) fingerprint() string { return r.hash([]byte("fingerprint"))[:32] }

// Identity names the repository in what a node stores about it. A new password does not change it, and a copy in another
// folder has its own.
func (r *Repository) Identity() string { return r.fingerprint() + r.place.Folder }

// SameAs reports whether what was read through other holds for r too.
func (r *Repository) SameAs(other *Repository) bool {
	return other != nil && r.place == other.place && r.fingerprint() == other.fingerprint()
}

// InFolder reports whether the repository is in a folder, where requests cost nothing.
func (r *Repository) InFolder() bool { return r.place != Place{} }

// Displaced reports whether the repository's folder is known to have left its path. It sends no request to a bucket.
func (r *Repository) Displaced(ctx context.Context) bool {
	_, place, err := Pin(ctx, r.storage)
	return err == nil && place != r.place
}

// CheckStillHas fails with [ErrReplaced] if the repository lacks a committed backup that was just listed.
func (r *Repository) CheckStillHas(ctx context.Context, id string) error {
	err := r.checkExists(ctx, backupsFolder+id)
	if errors.Is(err, errMissing) {
		return fault.New(fault.Busy, "backup %s has just been removed, or %w", id, ErrReplaced)
	}
	return err
}
