# A Job that continues on another GPU if its GPU breaks. It needs eviction: docs/evict.md
apiVersion: batch/v1
kind: Job
metadata: {name: train}
spec:
  # A pod that crashes before its eviction counts as failed, so do not set this to 0.
  # A Job with several ranks needs a limit for each index instead: docs/batch.md#keep-a-gang-running
  backoffLimit: 3
  # An eviction does not count as a failure.
  podFailurePolicy:
    rules:
    - action: Ignore
      onPodConditions: [{type: DisruptionTarget}]
  template:
    spec:
      # OnFailure would restart the container on the broken GPU.
      restartPolicy: Never
      tolerations: [{key: nvidia.com/gpu, operator: Exists}]
      containers:
      - name: main
        image: docker.io/library/ubuntu:24.04
        # Replace sleep with a program that resumes from its last checkpoint.
        # After SIGTERM, it must not exit with status 0, or the Job counts as complete.
        command: [sh, -c, 'trap "exit 143" TERM; sleep 600 & wait $!']
        resources: {limits: {nvidia.com/gpu: 1}}
