module ringlog.example/attacker

go 1.22
