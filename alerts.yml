# Alerts for Holdfast. Every rule can be reached by a fault, and the comment above it names the one of the
# laboratory (chaos/lab) that fires it; tests/cluster/test_alerts_fire.py lets a real Prometheus see power-offs.
# monitoring/alerts_test.yml has a case in which it fires and one in which it stays silent. docs/ALERTS.md
# has a heading for each.
#
# Expressions expect a scrape every 15 s or more often. A breaker probes its peer now and then, which is
# "half-open" for a moment; so rules look at the highest state of the last minute, not at one sample.
groups:
  # ---- the nine of the specification -----------------------------------------------------------------------
  - name: holdfast-specification
    rules:
      # Fault: two of four nodes lose power while a script goes on changing users on the others: each change
      # ends, after its retries, without the lock.
      - alert: IAMLockTimeoutHigh
        expr: sum by (job) (rate(rustfs_config_lock_timeouts_total{operation="iam"}[5m])) > 0.1
        for: 2m
        labels: {severity: critical, component: identity}
        annotations:
          summary: Changes of users and policies do not get their lock
          description: >-
            {{ $value | humanize }} identity locks per second were given up after all retries (limit 0.1). Users,
            keys and policies cannot be changed; signing in and access go on from memory.
          remediation: Bring back nodes until more than half of them are up, then repeat the changes.
          runbook: docs/ALERTS.md#iamlocktimeouthigh

      # Fault: two of four nodes lose power.
      - alert: MultipleNodesUnreachable
        expr: >-
          count by (instance) (
          max by (instance, peer) (max_over_time(holdfast_breaker_state[1m])) == 2
          ) > 1
        for: 1m
        labels: {severity: critical, component: peers}
        annotations:
          summary: "{{ $labels.instance }} cannot reach {{ $value }} of its peers"
          description: >-
            The circuit breakers of {{ $value }} peers are open on {{ $labels.instance }}. With two of four
            nodes away writes are refused; with three, reads too.
          remediation: >-
            Find out whether these nodes have power and network. If only this node reports it, this node is
            the one that is cut off.
          runbook: docs/ALERTS.md#multiplenodesunreachable

      # Fault: three nodes are frozen, or the drives that hold identities hang on three of them, while clients
      # come with keys that a survivor does not know: each of those reads runs into its 10 s.
      - alert: ConfigReadTimeoutHigh
        expr: sum by (job) (rate(rustfs_config_read_timeouts_total[5m])) > 0.5
        for: 2m
        labels: {severity: warning, component: identity}
        annotations:
          summary: Reads of identities or configuration time out
          description: >-
            {{ $value | humanize }} reads per second reached their bound of 10 s (limit 0.5). Requests that
            need them are answered with 503.
          remediation: Look for unreachable nodes and hung drives; the reads recover with their quorum.
          runbook: docs/ALERTS.md#configreadtimeouthigh

      # Fault: one drive hangs (freeze its block device). While it does not answer it is looked at every 1.5 s, and
      # a check that is refused or still unanswered counts too: 0.67 timeouts per second and drive.
      - alert: DiskStateCheckTimeoutHigh
        expr: sum by (job) (rate(rustfs_disk_state_check_timeouts_total[5m])) > 0.5
        for: 2m
        labels: {severity: warning, component: drives}
        annotations:
          summary: Drives do not answer their state checks
          description: >-
            {{ $value | humanize }} state checks per second found no answer within 3 s (limit 0.5). A hung drive
            makes 0.67.
          remediation: See DriveOffline for which drives; look at the kernel's log of their nodes.
          runbook: docs/ALERTS.md#diskstatechecktimeouthigh

      # Fault: one drive of a node's four is slowed to 2.5 s per sync.
      - alert: DiskStateCheckSlow
        expr: >-
          histogram_quantile(0.95, sum by (instance, le) (
          rate(rustfs_disk_state_check_duration_seconds_bucket[5m]))) > 2
        for: 5m
        labels: {severity: warning, component: drives}
        annotations:
          summary: "Drive state checks of {{ $labels.instance }} are slow"
          description: "95 % of the checks take up to {{ $value | humanizeDuration }} (limit 2 s)."
          remediation: Find the slow drive on the dashboard (sync latency by drive) and replace it.
          runbook: docs/ALERTS.md#diskstatecheckslow

      # Fault: two peers are frozen, so that the refresh of identities waits 3 s for an answer and is repeated.
      - alert: IAMOperationSlow
        expr: >-
          histogram_quantile(0.95, sum by (instance, le) (
          rate(rustfs_config_read_duration_seconds_bucket{operation="iam"}[5m]))) > 5
        for: 5m
        labels: {severity: warning, component: identity}
        annotations:
          summary: "Reads of identities are slow on {{ $labels.instance }}"
          description: >-
            95 % of the reads take up to {{ $value | humanizeDuration }} (limit 5 s); their bound is 10 s.
          remediation: Look for peers that are slow or frozen, and for slow drives.
          runbook: docs/ALERTS.md#iamoperationslow

      # Fault: one node loses power for more than five minutes.
      - alert: NodeUnreachableExtended
        expr: max by (peer) (max_over_time(holdfast_breaker_state[1m])) == 2
        for: 5m
        labels: {severity: warning, component: peers}
        annotations:
          summary: "{{ $labels.peer }} is out of reach"
          description: >-
            A circuit breaker to {{ $labels.peer }} has been open for more than five minutes. Requests go on
            without the node; what it misses is queued for repair.
          remediation: Bring the node back; it is used again, and repaired, without further steps.
          runbook: docs/ALERTS.md#nodeunreachableextended

      # Fault: all drives of three nodes are slowed to 3 s per sync, and clients delete objects. Uploads and
      # copies are left out: their duration is their size. Of a download the first byte counts.
      - alert: OperationDurationSpike
        expr: >-
          sum by (instance) (rate(holdfast_request_first_byte_seconds_sum{operation!~"PutObject|UploadPart|UploadPartCopy|CopyObject"}[5m]))
          / sum by (instance) (rate(holdfast_request_first_byte_seconds_count{operation!~"PutObject|UploadPart|UploadPartCopy|CopyObject"}[5m])) > 3
        for: 5m
        labels: {severity: warning, component: requests}
        annotations:
          summary: "Requests to {{ $labels.instance }} take long"
          description: "The mean time to the first byte of an answer is {{ $value | humanizeDuration }} (limit 3 s)."
          remediation: Compare latencies by operation, peer and drive on the dashboard to find the slow part.
          runbook: docs/ALERTS.md#operationdurationspike

      # Fault: sixteen clients overwrite one key (its lock is contended), or a lock server is frozen.
      - alert: LockRetryRateHigh
        expr: sum by (job) (rate(rustfs_config_lock_retries_total[5m])) > 1
        for: 5m
        labels: {severity: info, component: locks}
        annotations:
          summary: Many locks are had only after retries
          description: "{{ $value | humanize }} lock attempts per second are repeated (limit 1)."
          remediation: >-
            Look at which class of resource it is; object means that clients write the same keys at the same
            time.
          runbook: docs/ALERTS.md#lockretryratehigh

  # ---- what is stored --------------------------------------------------------------------------------------
  - name: holdfast-data
    rules:
      # Fault: two of four nodes lose power.
      - alert: WriteQuorumLost
        expr: min by (job, set) (holdfast_set_write_tolerance) < 0
        for: 1m
        labels: {severity: critical, component: data}
        annotations:
          summary: "Set {{ $labels.set }} cannot be written"
          description: >-
            The write quorum of set {{ $labels.set }} misses drives (tolerance {{ $value }}), as one node at
            least sees it. Writes are refused with 503 and resume by themselves.
          remediation: Bring back nodes or drives of this set.
          runbook: docs/ALERTS.md#writequorumlost

      # Fault: three of four nodes lose power.
      - alert: ReadQuorumLost
        expr: min by (job, set) (holdfast_set_read_tolerance) < 0
        for: 1m
        labels: {severity: critical, component: data}
        annotations:
          summary: "Set {{ $labels.set }} cannot be read"
          description: >-
            Set {{ $labels.set }} misses drives for reads (tolerance {{ $value }}), as one node at least sees
            it. Nothing is lost by that; requests are answered with 503 until they are back.
          remediation: Bring back nodes or drives of this set; do not replace drives now.
          runbook: docs/ALERTS.md#readquorumlost

      # Fault: one node loses power under load in a 12+4 cluster, or two drives of each survivor are slowed in an
      # 8+8 cluster with one dark node: writes are acknowledged by few drives. An idle cluster tells by its
      # read tolerance of 0 (two of four nodes dark in 8+8); a set of one drive has none to lose.
      - alert: StripeMarginSpent
        expr: >-
          sum by (job, set) (rate(holdfast_thin_writes_total[5m]))
          / sum by (job, set) (rate(holdfast_stripe_margin_count[5m])) > 0.01
          or (min by (job, set) (holdfast_set_read_tolerance) == 0
          and min by (job, set) (holdfast_set_drives_online) > 1)
        for: 5m
        labels: {severity: warning, component: data}
        annotations:
          summary: "Set {{ $labels.set }} has no margin for the loss of one more node"
          description: >-
            Writes are acknowledged with fewer spare shards than one node holds, or the drives in reach are
            just enough for reads. The next loss makes data unreadable until repair or return.
          remediation: Bring back what is missing before maintenance on any other node; let repair finish.
          runbook: docs/ALERTS.md#stripemarginspent

      # Fault: a node returns after an hour and one of the drives it needs for repair hangs; or a node stays away.
      - alert: RepairBacklogOld
        expr: max by (instance) (holdfast_repair_oldest_seconds) > 1800
        for: 10m
        labels: {severity: warning, component: data}
        annotations:
          summary: "Repair on {{ $labels.instance }} does not get on"
          description: "The oldest entry of the repair queue has waited for {{ $value | humanizeDuration }}."
          remediation: Bring back the nodes and drives that the entries are for; see the queue on the console.
          runbook: docs/ALERTS.md#repairbacklogold

      # Fault: bits are flipped in shard files below the file system, then the objects are read. The second
      # part is for a drive whose first rotten block this is: a counter that appears has not grown yet.
      - alert: RottenBlocksFound
        expr: >-
          sum by (instance, drive) (increase(holdfast_rotten_blocks_total[15m])) > 0
          or sum by (instance, drive) (
          holdfast_rotten_blocks_total unless holdfast_rotten_blocks_total offset 15m) > 0
        labels: {severity: warning, component: data}
        annotations:
          summary: "Rotten blocks on {{ $labels.drive }}"
          description: >-
            {{ $labels.instance }} met blocks of {{ $labels.drive }} with a wrong checksum. Clients got the right
            bytes from other shards, and the bad ones are queued for repair.
          remediation: Watch the drive; replace it when this comes again.
          runbook: docs/ALERTS.md#rottenblocksfound

      # Fault: more shards of one object are altered than its parity can replace, then the object is read.
      - alert: DataCorrupt
        expr: sum by (instance) (increase(holdfast_corrupt_reads_total[1h])) > 0
        labels: {severity: critical, component: data}
        annotations:
          summary: "{{ $labels.instance }} read corrupt data"
          description: >-
            An object failed an integrity check on {{ $labels.instance }} and could not be reconstructed. The
            request failed with DataCorrupt.
          remediation: Find the object in the log event "object data corrupt", and restore it from a replica or backup.
          runbook: docs/ALERTS.md#datacorrupt

      # Fault: the scrub is switched off, and the wall clock of the laboratory is set 40 days ahead.
      - alert: ScrubOverdue
        expr: time() - holdfast_scrub_last_pass_timestamp_seconds > 35 * 86400
        for: 1h
        labels: {severity: info, component: data}
        annotations:
          summary: "{{ $labels.drive }} of {{ $labels.instance }} was not scrubbed for long"
          description: "Its last full pass ended {{ $value | humanizeDuration }} ago (limit 35 days)."
          remediation: See whether the scrub runs, and whether the drive is too slow for its rate.
          runbook: docs/ALERTS.md#scruboverdue

      # Fault: two nodes lose power in the middle of writes and stay away: those keys cannot be settled.
      - alert: UndecidedWritesOld
        expr: max by (instance) (holdfast_undecided_oldest_seconds) > 300
        for: 2m
        labels: {severity: warning, component: data}
        annotations:
          summary: "{{ $labels.instance }} has writes that nobody could settle"
          description: >-
            The oldest write of unknown outcome is {{ $value | humanizeDuration }} old. Reads of its key are
            answered with 503 until it is settled.
          remediation: Bring back the nodes or drives that hold these keys; they are settled by themselves then.
          runbook: docs/ALERTS.md#undecidedwritesold

  # ---- drives ----------------------------------------------------------------------------------------------
  - name: holdfast-drives
    rules:
      # Fault: a drive hangs, fails, is swapped, wiped, or its process is killed again and again.
      - alert: DriveOffline
        expr: max by (instance, drive) (holdfast_drive_state) > 0
        for: 1m
        labels: {severity: warning, component: drives}
        annotations:
          summary: "{{ $labels.drive }} of {{ $labels.instance }} is not in use"
          description: >-
            Its state is {{ $value }} (1 starting, 2 unformatted, 3 foreign, 4 wrong, 5 corrupt, 6 condemned,
            7 hung, 8 offline). Requests go on without it.
          remediation: Look at the drive's line on the console and at the kernel's log; replace the drive if need be.
          runbook: docs/ALERTS.md#driveoffline

      # Fault: a node's certificate is replaced by one that ends in ten days.
      - alert: CertificateExpiring
        expr: min by (instance) (holdfast_certificate_not_after_timestamp_seconds > 0) - time() < 14 * 86400
        for: 10m
        labels: {severity: warning, component: tls}
        annotations:
          summary: "The certificate of {{ $labels.instance }} ends soon"
          description: "It ends in {{ $value | humanizeDuration }}; then clients and peers refuse it (limit 14 days)."
          remediation: Write a renewed certificate and its key into the same files; they come into use within a minute.
          runbook: docs/ALERTS.md#certificateexpiring

      # Fault: Vault is sealed, or the node's token has expired.
      - alert: VaultUnavailable
        expr: max by (instance) (holdfast_vault_unavailable) > 0
        for: 1m
        labels: {severity: critical, component: vault}
        annotations:
          summary: "{{ $labels.instance }} cannot use Vault"
          description: Vault is sealed or unreachable, or it rejects the node's token. Writes under Vault keys fail, and reads may.
          remediation: Run holdfast status against this node for the reason; unseal Vault or replace the token.
          runbook: docs/ALERTS.md#vaultunavailable

      # Fault: the node is given a token that cannot be renewed and expires in five minutes.
      - alert: VaultTokenExpiring
        expr: max by (instance) (holdfast_vault_token_expiring) > 0
        labels: {severity: warning, component: vault}
        annotations:
          summary: "The Vault token of {{ $labels.instance }} expires soon"
          description: The token is not renewable, has reached its maximum TTL, or may not renew itself.
          remediation: Write a new token to HOLDFAST_VAULT_TOKEN_FILE; the node needs no restart.
          runbook: docs/ALERTS.md#vaulttokenexpiring

      # Fault: min_decryption_version is raised before the objects are rewrapped.
      - alert: VaultKeyRefused
        expr: sum by (instance, reason) (rate(holdfast_vault_failures_total{reason!="unavailable"}[5m])) > 0
        labels: {severity: warning, component: vault}
        annotations:
          summary: "Vault refuses a key to {{ $labels.instance }}: {{ $labels.reason }}"
          description: Requests fail because the token's policy denies a key, or because a key or its version is withdrawn.
          remediation: Correct the policy, or lower min_decryption_version again and rewrap the objects.
          runbook: docs/ALERTS.md#vaultkeyrefused

      # Fault: a drive is filled to 90 %.
      - alert: DriveFull
        expr: >-
          1 - min by (instance, drive) (holdfast_drive_free_bytes)
          / max by (instance, drive) (holdfast_drive_total_bytes) > 0.85
        for: 5m
        labels: {severity: warning, component: drives}
        annotations:
          summary: "{{ $labels.drive }} of {{ $labels.instance }} is filling up"
          description: "{{ $value | humanizePercentage }} of the drive are used (limit 85 %)."
          remediation: Delete what is not needed, or plan larger drives; all drives of a set fill alike.
          runbook: docs/ALERTS.md#drivefull

      # Fault: a drive is filled to 97 %.
      - alert: DriveFull
        expr: >-
          1 - min by (instance, drive) (holdfast_drive_free_bytes)
          / max by (instance, drive) (holdfast_drive_total_bytes) > 0.95
          or 1 - min by (instance, drive) (holdfast_drive_free_bytes)
          / max by (instance, drive) (holdfast_drive_total_bytes)
          and min by (instance, drive) (holdfast_drive_free_bytes)
          <= max by (instance, drive) (holdfast_drive_reserve_bytes)
        for: 1m
        labels: {severity: critical, component: drives}
        annotations:
          summary: "{{ $labels.drive }} of {{ $labels.instance }} is almost full"
          description: >-
            {{ $value | humanizePercentage }} of the drive are used (limit 95 %, or all but its reserve). It refuses
            new shards when only the reserve is left, and with too many such drives writes are refused (507).
          remediation: Free space now; deletes still work on full drives.
          runbook: docs/ALERTS.md#drivefull

  # ---- locks and nodes -------------------------------------------------------------------------------------
  - name: holdfast-nodes
    rules:
      # Fault: every node loses power. All other rules need a node that reports. The three parts cover targets
      # that fail; a job of any name whose targets fail or disappear, as pods do; and no target at all.
      - alert: AllNodesDown
        expr: >-
          (max by (job, namespace) (up{job=~".*holdfast.*"}) == 0
          or (count by (job, namespace) (last_over_time(holdfast_clock_timestamp_seconds[24h]))
          unless count by (job, namespace) (holdfast_clock_timestamp_seconds)))
          or on () absent(holdfast_clock_timestamp_seconds)
        for: 1m
        labels: {severity: critical, component: node}
        annotations:
          summary: Prometheus cannot reach any node of the cluster
          description: >-
            No node has answered a scrape for a minute. The cluster is down or cut off from Prometheus, and no
            other alert can fire.
          remediation: Check power, network and processes of the nodes, then Prometheus' list of targets.
          runbook: docs/ALERTS.md#allnodesdown

      # Fault: one of four nodes loses power: three lock servers are left, and three is the quorum.
      - alert: LockHealthDegraded
        expr: >-
          (1 + sum by (instance) (holdfast_peer_up))
          == (floor((1 + count by (instance) (holdfast_peer_up)) / 2) + 1)
          and sum by (instance) (holdfast_peer_up) < count by (instance) (holdfast_peer_up)
        for: 2m
        labels: {severity: warning, component: locks}
        annotations:
          summary: The lock servers have no spare left
          description: >-
            {{ $labels.instance }} reaches {{ $value }} lock servers, itself among them: exactly the quorum. Without
            one more, no lock can be taken and writes are refused.
          remediation: Bring back the missing node before any maintenance on another.
          runbook: docs/ALERTS.md#lockhealthdegraded

      # Fault: two of four nodes lose power.
      - alert: LockHealthUnhealthy
        expr: >-
          (1 + sum by (instance) (holdfast_peer_up))
          < (floor((1 + count by (instance) (holdfast_peer_up)) / 2) + 1)
        for: 1m
        labels: {severity: critical, component: locks}
        annotations:
          summary: The lock servers have no quorum
          description: >-
            {{ $labels.instance }} reaches {{ $value }} lock servers, itself among them: too few. Writes and changes
            of users are refused; reads go on.
          remediation: Bring back nodes until more than half of them are up.
          runbook: docs/ALERTS.md#lockhealthunhealthy

      # Fault: two nodes lose power under load: peers are lost, and lock timeouts follow within 30 s.
      - alert: CascadingFailureDetected
        expr: max by (instance, pattern) (holdfast_cascade_active) == 1
        labels: {severity: warning, component: node}
        annotations:
          summary: "One failure pulls others along: {{ $labels.pattern }}"
          description: "{{ $labels.instance }} sees failures that follow each other within their window."
          remediation: Treat the first failure of the pattern's name; the others are its effects.
          runbook: docs/ALERTS.md#cascadingfailuredetected

      # Fault: the same, three times within an hour (a node that loses power again and again).
      - alert: RecurringCascadingFailures
        expr: sum by (instance, pattern) (increase(holdfast_cascades_total[1h])) > 2
        labels: {severity: warning, component: node}
        annotations:
          summary: "The same cascade comes again: {{ $labels.pattern }}"
          description: "{{ $labels.instance }} counted it {{ $value | humanize }} times within an hour."
          remediation: Take the part that keeps failing out of the cluster until it is mended.
          runbook: docs/ALERTS.md#recurringcascadingfailures

      # Fault: a quarter of a second is added to one node's links (slow-link of `holdfast chaos`), for a quarter of an hour
      # after ten minutes of health.
      - alert: ConditionDegraded
        expr: >-
          max by (instance, kind, name) (holdfast_condition_step) > 0
          and max by (instance, kind, name) (holdfast_condition_step) < 3
        for: 10m
        labels: {severity: warning, component: node}
        annotations:
          summary: "The {{ $labels.kind }} {{ $labels.name }} does worse than its fellows"
          description: >-
            {{ $labels.instance }} asks it after the others (step {{ $value }}: 1 for reads, 2 for writes too), since it
            is slower than usual or throws errors.
          remediation: Look for what else uses it, then at its hardware; it is preferred again by itself.
          runbook: docs/ALERTS.md#conditiondegraded

      # Fault: one drive takes twice its usual time for half a day, or fails its syncs six times within hours.
      - alert: FailurePredicted
        expr: max by (instance, kind, name) (holdfast_condition_failing) == 1
        labels: {severity: warning, component: node}
        annotations:
          summary: "The {{ $labels.kind }} {{ $labels.name }} is likely to fail soon"
          description: >-
            {{ $labels.instance }} has seen it get slower for hours, or throw errors again and again. Nothing is lost yet.
          remediation: Plan its replacement while everything else is well.
          runbook: docs/ALERTS.md#failurepredicted

      # Fault: more clients upload long objects to one node than it has places for, and go on for minutes.
      - alert: Overloaded
        expr: sum by (instance, class) (rate(holdfast_admission_refused_total[5m])) > 0.2
        for: 5m
        labels: {severity: warning, component: node}
        annotations:
          summary: "{{ $labels.instance }} refuses requests of the class {{ $labels.class }}"
          description: >-
            {{ $value | humanize }} requests a second are told SlowDown since all places of their class are taken
            (limit 0.2). Other classes are served as usual.
          remediation: Spread clients over all nodes, give nodes more memory, or start fewer transfers at once.
          runbook: docs/ALERTS.md#overloaded

      # Fault: memory that requests took is never freed, under load for hours.
      - alert: MemoryBeyondLimit
        expr: holdfast_memory_bytes > 1.1 * holdfast_memory_limit_bytes
        for: 15m
        labels: {severity: warning, component: node}
        annotations:
          summary: "{{ $labels.instance }} takes more memory than it may"
          description: >-
            The node and the processes of its drives take {{ $value | humanize1024 }}B, a tenth more than
            HOLDFAST_MEMORY_LIMIT. Where the machine has no more, the kernel ends one of them.
          remediation: Restart the node (holdfast node restart) while the others serve, and report what it had done.
          runbook: docs/ALERTS.md#memorybeyondlimit

      # Fault: the wall clock of one node is set a minute ahead. The scrape's own duration is below the limit.
      - alert: ClockSkew
        expr: >-
          abs(holdfast_clock_timestamp_seconds - timestamp(holdfast_clock_timestamp_seconds)) > 15
        for: 5m
        labels: {severity: warning, component: node}
        annotations:
          summary: "The clock of {{ $labels.instance }} is wrong"
          description: >-
            It differs from Prometheus' clock by {{ $value | humanizeDuration }} (limit 15 s). Nothing stored
            depends on it, but beyond 15 minutes clients' signatures are refused.
          remediation: Repair time synchronisation (chrony, systemd-timesyncd) on the node, or on Prometheus'.
          runbook: docs/ALERTS.md#clockskew

      # Fault: the endpoint that a bucket replicates to is stopped for half an hour while clients write.
      - alert: ReplicationBehind
        expr: max(holdfast_replication_oldest_seconds) > 900
        for: 5m
        labels: {severity: warning, component: node}
        annotations:
          summary: "Replication to another endpoint is behind"
          description: "The oldest version that has not arrived there waits for {{ $value | humanizeDuration }}."
          remediation: Ask `holdfast replication status BUCKET` for the endpoint and the reason, and mend it.
          runbook: docs/ALERTS.md#replicationbehind
