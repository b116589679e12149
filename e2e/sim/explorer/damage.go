package explorer

// loseObject deletes the index or a pack of a segment. The operator then restores, before or after a verification.
func (g *generator) loseObject(d *directory) {
	g.add("try primary: schedule create %s shipped --every 1m --keep-last 2 --backup offsite --backup-keep-last 2 --continuous 5s --continuous-keep %s",
		d.name, pick(g, "2m", "1h"))
	g.add("wait %s", pick(g, "12s", "25s"))
	g.add("lose %s any", pick(g, "segments", "blocks"))
	g.pause()
	if g.chance(50) {
		g.command(pick(g, g.sites...), "backup verify --repo offsite")
	}
	if g.chance(70) {
		g.rehearsed(pick(g, g.sites...), "backup restore %s %s --at latest --repo offsite --wait%s",
			d.name, g.newName("rescue"), pick(g, "", "", " --skip-damaged"))
	}
}
