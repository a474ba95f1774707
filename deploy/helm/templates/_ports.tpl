{{/* The ports of a machine that serve one purpose, as a JSON object from names to numbers. Takes (list $ PURPOSE):

  service     for applications, at the one address
  groups      for proxies, tools and clients of Redis Cluster, at the name of a machine
  monitoring  for the console and the metrics
  servers     for the other machines
*/}}
{{- define "quorate.ports" -}}
{{- $values := (first .).Values -}}
{{- $service := dict "redis" 6379 -}}
{{- $groups := dict -}}
{{- $monitoring := dict "http" 8080 -}}
{{- $servers := dict "supervisor" 7380 -}}
{{- range $name, $ports := dict "cluster" $service "sentinel" $service "metrics" $monitoring -}}
{{- with get $values.settings (printf "%s-listen" $name) -}}
{{- $_ := set $ports $name (toString . | splitList ":" | last | atoi) -}}
{{- end -}}
{{- end -}}
{{- if eq (int $values.groups) 1 -}}
{{- $_ := set $servers "servers" 7379 -}}
{{- end -}}
{{- if include "quorate.isSharded" (first .) -}}
{{- range $group := untilStep 1 (include "quorate.groups" (first .) | add1 | int) 1 -}}
{{- $_ := set $servers (printf "servers-%d" $group) (mul 10 $group | add 7379) -}}
{{- range $name, $port := pick $service "redis" "cluster" -}}
{{- $_ := set $groups (printf "%s-%d" $name $group) (mul 10 $group | add $port) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- get (dict "service" $service "groups" $groups "monitoring" $monitoring "servers" $servers) (last .) | toJson -}}
{{- end -}}

{{/* The ports of a service. Without appProtocol, Istio would guess from a name such as http, and break TLS. Takes
(list $ PURPOSE…). */}}
{{- define "quorate.servicePorts" -}}
{{- range $purpose := rest . -}}
{{- range $name, $port := include "quorate.ports" (list (first $) $purpose) | fromJson }}
- { name: {{ $name }}, port: {{ $port }}, targetPort: {{ has $name (list "redis" "http") | ternary $name $port }}, appProtocol: tcp }
{{- end -}}
{{- end -}}
{{- end -}}

{{/* The ports of a rule of the network policy. Takes (list $ PURPOSE…). */}}
{{- define "quorate.policyPorts" -}}
{{- range $purpose := rest . -}}
{{- range include "quorate.ports" (list (first $) $purpose) | fromJson }}
- port: {{ . }}
{{- end -}}
{{- end -}}
{{- end -}}
