package backup

import (
	"errors"
	"io/fs"
	"log/slog"
	"path/filepath"

	"tidemark/internal/base/vfs"
	"tidemark/internal/feature/backup/repo"
)

// tablePrefix and the name of a repository name the file that has its [repo.DamageTable]. Only damage creates it.
const tablePrefix = "backup-damage."

// RememberIn keeps the known damage in a folder of the node, so that it outlasts the process even if a repository is
// read-only or away. Call it before the repositories are used.
func (all *Repositories) RememberIn(fsys vfs.FS, folder string, log *slog.Logger) {
	all.adding.Lock()
	defer all.adding.Unlock()
	all.prepare = func(r *Repository) {
		path := filepath.Join(folder, tablePrefix+r.name+".json")
		save := func(text []byte) bool {
			err := vfs.WriteWhole(fsys, path, text)
			if err != nil {
				log.Warn("the known damage of a repository cannot be saved at this node", "repo", r.name, "error", err)
			}
			return err == nil
		}
		saved, readErr := vfs.ReadWhole(fsys, path)
		err := errors.Join(readErr, r.table.Persist(saved, save))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			log.Warn("the known damage of a repository cannot be read at this node", "repo", r.name, "error", err)
		}
	}
	for _, r := range all.sorted() {
		all.prepare(r)
	}
}

// Damage returns the backups that this process knows to be unrestorable, by ID. It waits for no storage.
func (r *Repository) Damage() []repo.Finding { return r.table.Findings() }

// causes returns the known damage by ID.
func (r *Repository) causes() map[string]string {
	all := map[string]string{}
	for _, f := range r.Damage() {
		all[f.ID] = f.Cause
	}
	return all
}
