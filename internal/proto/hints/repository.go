package hints

import "tidemark/internal/base/prose"

// RepositoriesFolder is the folder, in a node's data folder, in which each file describes a backup repository.
const RepositoriesFolder = "backup-repos"

// AddRepository says how a running node gets a backup repository.
func AddRepository(name string) prose.Text {
	return prose.Sprintf("put its file into each node's data folder as %s/%.48s.toml, or add it to backup-repo in the --config file; "+
		"`%s` then adds it without a restart", RepositoriesFolder, name, Command("backup", "reload"))
}
