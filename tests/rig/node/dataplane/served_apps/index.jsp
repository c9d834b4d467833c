<%@ page session="false" trimDirectiveWhitespaces="true" %>
<%
try (java.io.Writer log = new java.io.FileWriter("requests.log", true)) { log.write(request.getQueryString() + "\n"); }
if ("slow".equals(request.getQueryString())) Thread.sleep(1000);
out.print(request.getInputStream().readAllBytes().length);
%>
