{{- /* The rules that values.schema.json cannot state, or could not explain. This file creates no object. */ -}}
{{- $name := include "quorate.name" . -}}
{{- $machines := int .Values.machines -}}
{{- $groupsBefore := include "quorate.groupsBefore" . | int -}}
{{- $clients := .Values.tls.clients -}}

{{- if not (regexMatch "^[a-z][a-z0-9-]{0,39}$" $name) -}}
{{- fail (printf "The name %s does not fit into the host names of the pods. Choose a release name of at most 32 letters, digits and hyphens that begins with a letter." $name) -}}
{{- end -}}
{{- if and (eq (int .Values.groups) 1) (gt (int .Values.splitTo) 1) (not .Values.database0) -}}
{{- fail "splitTo is set, but database0 is empty. The first split of one group needs a final choice: set database0 to whole or spread (docs/guides/splitting.md)." -}}
{{- end -}}
{{- if and (gt (int .Values.groups) 1) .Values.database0 -}}
{{- fail "database0 is only for a cluster that begins with one group. With more groups, settings.whole-database-0 decides." -}}
{{- end -}}
{{- if and (eq (int .Values.groups) 1) (hasKey .Values.settings "whole-database-0") -}}
{{- fail "settings.whole-database-0 is only for a cluster that begins with several groups. With one group, database0 decides." -}}
{{- end -}}
{{- if and (eq (include "quorate.groups" .) "1") (gt $machines 7) -}}
{{- fail (printf "machines is %d, but one group has at most 7 machines. More machines need a cluster with several groups." $machines) -}}
{{- end -}}
{{- if gt (include "quorate.copies" . | int) $machines -}}
{{- fail (printf "copies is %v, but there are only %d machines. Lower copies, or raise machines." .Values.copies $machines) -}}
{{- end -}}
{{- if and (eq $groupsBefore 1) (gt (int .Values.splitTo) 1) -}}
{{- $copiesBefore := include "quorate.machinesBefore" . | int -}}
{{- if and (has $copiesBefore (list 4 6)) (not (include "quorate.copies" .)) -}}
{{- fail (printf "The only group has %d copies, which tolerate no more failures than %d. Choose the number for the groups after the split: set copies to 3, 5 or 7." $copiesBefore (sub $copiesBefore 1)) -}}
{{- end -}}
{{- end -}}

{{- $values := dict "groups" "groups" "sharded" "database0" "machines" "machines" "tls-names" "tls.names" "cluster-key" "existingSecret" "admin-password-file" "existingSecret" "client-ca" "tls.clients.existingSecret" "client-cert-optional" "tls.clients.optional" "client-cert-user" "tls.clients.user" -}}
{{- $owned := "id data listen advertise peer-listen peer-advertise peers join machine-name zone group peer-certs peer-name client-certs http-listen stop-delay config" -}}
{{- range keys .Values.settings | sortAlpha -}}
{{- if hasKey $values . -}}
{{- fail (printf "settings.%s would conflict with the settings that the chart writes. Use the value %s instead." . (get $values .)) -}}
{{- else if has . (splitList " " $owned) -}}
{{- fail (printf "settings.%s would conflict with the settings that the chart writes. Remove it." .) -}}
{{- else if has . (list "check" "strict") -}}
{{- fail (printf "settings.%s is a flag that tests the settings, and cannot stand in their file. Remove it." .) -}}
{{- end -}}
{{- end -}}
{{- if get .Values.settings "leader-zone" -}}
{{- $label := "topology.kubernetes.io/zone" -}}
{{- $pod := lookup "v1" "Pod" .Release.Namespace (printf "%s-1" $name) -}}
{{- if and (dig "spec" "nodeName" "" $pod) (not (dig "metadata" "labels" $label "" $pod)) (not (get .Values.podLabels $label)) -}}
{{- fail (printf "settings.leader-zone needs the zone of each machine, but the pod %s-1 lacks the label %s, so no machine would start. Remove the setting until Kubernetes copies that label to the pods (docs/guides/kubernetes.md, Zones)." $name $label) -}}
{{- end -}}
{{- end -}}
{{- range list "cluster-listen" "sentinel-listen" "metrics-listen" -}}
{{- if and (get $.Values.settings .) (not (regexMatch ":[1-9][0-9]{0,4}$" (get $.Values.settings . | toString))) -}}
{{- fail (printf "settings.%s has no port. Write an address such as 0.0.0.0:7000, or [::]:7000 with ipv6." .) -}}
{{- end -}}
{{- end -}}
{{- if and .Values.monitoring.enabled (not .Values.monitoring.existingSecret) -}}
{{- fail "monitoring.existingSecret is empty, but Prometheus must log in. Name a secret with the keys username and password." -}}
{{- end -}}
{{- range list "optional" "user" -}}
{{- if and (get $clients .) (not $clients.existingSecret) -}}
{{- fail (printf "tls.clients.%s is set, but tls.clients.existingSecret is empty. Name a secret whose ca.crt has the authority of the clients' certificates." .) -}}
{{- end -}}
{{- end -}}
{{- if and .Values.monitoring.enabled (include "quorate.demandsCertificates" .) (not .Values.monitoring.existingCertificate) -}}
{{- fail "monitoring.existingCertificate is empty, but with tls.clients.existingSecret, Prometheus needs a certificate too. Name a secret with tls.crt and tls.key, or set tls.clients.optional=true." -}}
{{- end -}}

{{- $mustRestore := include "quorate.mustRestore" . -}}
{{- range $value, $place := dict "archive.to" .Values.archive.to "restore.from" (and $mustRestore .Values.restore.from) -}}
{{- if hasPrefix "s3://" $place -}}
{{- if not (or $.Values.archive.existingSecret $.Values.archive.serviceAccount $.Values.archive.existingFiles) -}}
{{- fail (printf "%s is a bucket, but archive.existingSecret is empty. Name a secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or a service account with a role in archive.serviceAccount, or a secret with a file of credentials in archive.existingFiles." $value) -}}
{{- end -}}
{{- else if and $place (not $.Values.archive.existingClaim) -}}
{{- fail (printf "%s is a directory, but archive.existingClaim is empty. Name a PersistentVolumeClaim, or write s3://BUCKET/FOLDER." $value) -}}
{{- end -}}
{{- end -}}

{{- $identity := lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-identity" $name) -}}
{{- with $identity.data -}}
{{- if ne (int .groups) (int $.Values.groups) -}}
{{- fail (printf "groups is %v, but this cluster was created with %s, and that value cannot change. Set groups=%s. For more groups, raise splitTo (docs/guides/kubernetes.md, More groups)." $.Values.groups .groups .groups) -}}
{{- end -}}
{{- $isWhole := dig "metadata" "annotations" "quorate/whole-database-0" "false" $identity -}}
{{- if ne $isWhole (get $.Values.settings "whole-database-0" | default false | toString) -}}
{{- fail (printf "This cluster was created with settings.whole-database-0=%s, and that setting cannot change. Set it as before." $isWhole) -}}
{{- end -}}
{{- if and (gt $groupsBefore 1) (not (include "quorate.isSharded" $)) -}}
{{- fail (printf "database0 is empty, but this release has asked for a split into %d groups, after which no machine starts without that value. Set database0 as before. Only if `quorate status` shows one group, and no split is under way, you can delete the ConfigMap %s-groups instead." $groupsBefore $name) -}}
{{- end -}}
{{- if ne .certificates (include "quorate.certificates" $) -}}
{{- fail (printf "The certificates of this cluster come from %s. With certificates from %s, a restarted machine could not reach the other machines. Keep existingSecret and tls.certManager as they were." .certificates (include "quorate.certificates" $)) -}}
{{- end -}}
{{- if not (or $.Values.existingSecret (lookup "v1" "Secret" $.Release.Namespace $name)) -}}
{{- fail (printf "The secret %s is missing, and a new secret would not fit the data of this cluster. Create it again from your copy. To start without the data, delete the ConfigMap %s-identity and the volume claims." $name $name) -}}
{{- end -}}
{{- end -}}

{{- range lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "volumeClaimTemplates" list -}}
{{- $size := .spec.resources.requests.storage -}}
{{- if ne (include "quorate.mebibytes" $size) (include "quorate.diskSize" $ | include "quorate.mebibytes") -}}
{{- fail (printf "disk.size is %s, but the StatefulSet has %s, and Kubernetes cannot change that. To enlarge the disks, first enlarge the claims, and run `kubectl --namespace %s delete statefulset %s --cascade=orphan`, which leaves the pods running (docs/guides/kubernetes.md, Larger disks)." $.Values.disk.size $size $.Release.Namespace $name) -}}
{{- end -}}
{{- end -}}

{{- if and .Values.restore.at (not .Values.restore.from) -}}
{{- fail "restore.at is set, but restore.from is empty. Name the archive in restore.from." -}}
{{- end -}}
{{- if $mustRestore -}}
{{- if or .Release.IsInstall (ne (include "quorate.machinesBefore" . | int) $machines) -}}
{{- fail (printf "A restore needs a cluster with %d machines that Helm can see. Install or resize the cluster without restore.from, and then restore with `helm upgrade`." $machines) -}}
{{- end -}}
{{- $archiver := lookup "apps/v1" "Deployment" .Release.Namespace (printf "%s-archive" $name) -}}
{{- if and .Values.archive.to (has .Values.archive.to (list .Values.restore.from (dig "metadata" "annotations" "quorate/archive" "" $archiver))) -}}
{{- fail (printf "archive.to is %s, but a restored cluster needs a new archive. Set archive.to to another place in the same command." .Values.archive.to) -}}
{{- end -}}
{{- end -}}
