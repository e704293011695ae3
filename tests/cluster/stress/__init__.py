"""Real clusters under torture: processes, disks and signals, by the commands of an operator."""
